<?php
// An ordinary configuration: `localhost` means the Unix socket.
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', 'blog');
define('DB_HOST', 'localhost');
define('DB_CHARSET', 'utf8mb4');
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('ABSPATH', __DIR__ . '/../wordpress/usr/share/wordpress/');
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
