<?php
// The bank in WordPress's wpdb. See README.md for the protocol.
declare(strict_types=1);

ini_set('display_errors', 'stderr');
require __DIR__ . '/request.php';

const DEPOSIT = 'INSERT INTO deposits VALUES (%d, 1) ON DUPLICATE KEY UPDATE times = times + 1';

function wordpressCheck(int|bool $result): int|bool
{
    global $wpdb;
    if ($result === false) {
        throw new RuntimeException($wpdb->last_error, $wpdb->dbh?->errno ?? 0);
    }
    return $result;
}

function wordpressTransaction(Closure $work, int $attempts = 3): mixed
{
    global $wpdb;
    for ($attempt = 1; ; $attempt++) {
        try {
            wordpressCheck($wpdb->query('START TRANSACTION'));
            $result = $work();
            wordpressCheck($wpdb->query('COMMIT'));
            return $result;
        } catch (Throwable $error) {
            $wpdb->query('ROLLBACK');
            if ($error->getCode() !== 1213 || $attempt === $attempts) {
                throw $error;
            }
        }
    }
}

function transfer(wpdb $wpdb, Request $request): void
{
    $insert = fn (int $amount) => wordpressCheck(
        $wpdb->insert('ledger', ['transfer' => $request->id, 'amount' => $amount], '%d'),
    );
    $request->pauseAt('begin');
    $insert(-10);
    $request->pauseAt('middle');
    $insert(7);
    $insert(3);
    $request->pauseAt('commit');
}

function deposit(wpdb $wpdb, Request $request): void
{
    // The proxy does not retry a write of this size, such as a long post, so wpdb has to repeat it.
    $padding = $request->willPauseAt('middle') ? str_repeat(' ', 70_000) : '';
    $request->pauseAt('begin', 'middle', 'commit');
    for ($attempt = 1; ; $attempt++) {
        try {
            wordpressCheck($wpdb->query($wpdb->prepare($padding . DEPOSIT, $request->id)));
            return;
        } catch (RuntimeException $error) {
            if ($error->getCode() !== 1213 || $attempt === $request->attempts) {
                throw $error;
            }
        }
    }
}

[, $port, $caFile, $framework, $style] = $argv;
if ($framework !== 'wordpress' || !in_array($style, ['sequential', 'autocommit'], true)) {
    throw new InvalidArgumentException("unsupported framework or style: $framework $style");
}
// The settings of a new site's wp-config.php.
define('DB_HOST', "127.0.0.1:$port");
define('DB_NAME', 'app');
define('DB_USER', 'app');
define('DB_PASSWORD', 'app');
define('DB_CHARSET', 'utf8mb4');
define('DB_COLLATE', '');
$table_prefix = 'wp_';
// WordPress has no setting for a CA, so replace OpenSSL's default.
putenv("SSL_CERT_FILE=$caFile");
define('MYSQL_CLIENT_FLAGS', MYSQLI_CLIENT_SSL | MYSQLI_CLIENT_SSL_VERIFY_SERVER_CERT);
// Load only the core and wpdb, which need none of a site's tables.
define('SHORTINIT', true);
define('ABSPATH', dirname(stream_resolve_include_path('wp-settings.php')) . '/');
require ABSPATH . 'wp-settings.php';
wordpressCheck($wpdb->query('SELECT 1'));
echo "ready\n";

while (($line = fgets(STDIN)) !== false) {
    $request = new Request($line);
    try {
        if (!$wpdb->ready && !$wpdb->db_connect(allow_bail: false)) {
            throw new RuntimeException('failed to connect: ' . mysqli_connect_error());
        }
        if ($style === 'autocommit') {
            deposit($wpdb, $request);
        } else {
            wordpressTransaction(fn () => transfer($wpdb, $request), $request->attempts);
        }
        echo "confirmed\n";
    } catch (Throwable $error) {
        $result = $error->getCode() === 1213 ? 'rolled-back' : 'failed';
        echo $result, ' ', preg_replace('/\s+/', ' ', $error->getMessage()), "\n";
        $wpdb->close();
    }
}
