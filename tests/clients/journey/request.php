<?php
// One request to WordPress: `install`, or a title to publish. Prints the title once WordPress has accepted the post.

function wp_new_blog_notification(): void
{
}

$title = $argv[1];
define('WP_INSTALLING', $title === 'install');
$_SERVER += ['HTTP_HOST' => 'blog.example', 'REQUEST_URI' => '/'];
require __DIR__ . '/wp-config.php';

if ($argv[1] === 'install') {
    require ABSPATH . 'wp-admin/includes/upgrade.php';
    define('WP_SITEURL', 'http://blog.example');
    wp_install('Journey', 'editor', 'editor@blog.example', false, '', 'secret');
} elseif (wp_insert_post(['post_title' => $argv[1], 'post_content' => 'Grüße 🌍', 'post_status' => 'publish']) > 0) {
    echo $argv[1], "\n";
}
