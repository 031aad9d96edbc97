<?php
// The bank in Laravel. See README.md for the protocol.
declare(strict_types=1);

use Illuminate\Database\Capsule\Manager as DB;
use Illuminate\Database\DetectsLostConnections;

ini_set('display_errors', 'stderr');
require 'Illuminate/Database/autoload.php';
require __DIR__ . '/request.php';

/** The check by which Illuminate\Queue\Worker decides to exit, so that its supervisor restarts it. */
final class LostConnectionDetector
{
    use DetectsLostConnections {
        causedByLostConnection as public;
    }
}

function laravelTransaction(Closure $work, int $attempts = 3): mixed
{
    return retry($attempts, function (int $attempt) use ($work) {
        if ($attempt > 1) {
            DB::select('SELECT 1'); // After a failed commit, PDO sees a transaction until the next statement.
        }
        return DB::transaction($work);
    }, when: fn (Throwable $error) => str_contains($error->getMessage(), 'Deadlock found'));
}

function isRolledBack(Throwable $error): bool
{
    return $error instanceof PDOException && ($error->errorInfo[1] ?? null) === 1213;
}

function transfer(Request $request, bool $isNested): void
{
    $insert = fn (int $amount) => DB::table('ledger')->insert(['transfer' => $request->id, 'amount' => $amount]);
    $secondInsert = function () use ($request, $insert): void {
        $request->pauseAt('middle');
        $insert(7);
    };
    $request->pauseAt('begin');
    $insert(-10);
    $isNested ? DB::transaction($secondInsert) : $secondInsert();
    $insert(3);
    $request->pauseAt('commit');
}

function deposit(Request $request): void
{
    // Laravel connects lazily, so connect before the pause.
    DB::connection()->getPdo();
    $request->pauseAt('begin', 'middle', 'commit');
    $row = ['transfer' => $request->id, 'times' => 1];
    $upsert = fn () => DB::table('deposits')->upsert($row, 'transfer', ['times' => DB::raw('times + 1')]);
    retry($request->attempts, $upsert, when: isRolledBack(...));
}

[, $port, $caFile, $framework, $style] = $argv;
if ($framework !== 'laravel' || !in_array($style, ['sequential', 'nested', 'autocommit', 'worker', 'attempts'], true)) {
    throw new InvalidArgumentException("unsupported framework or style: $framework $style");
}
$capsule = new DB();
// The settings of a new application's config/database.php.
$capsule->addConnection([
    'driver' => 'mysql',
    'host' => '127.0.0.1',
    'port' => $port,
    'database' => 'app',
    'username' => 'app',
    'password' => 'app',
    'charset' => 'utf8mb4',
    'collation' => 'utf8mb4_unicode_ci',
    'strict' => true,
    'options' => [PDO::MYSQL_ATTR_SSL_CA => $caFile, PDO::MYSQL_ATTR_SSL_VERIFY_SERVER_CERT => true],
]);
$capsule->setAsGlobal();
DB::select('SELECT 1');
echo "ready\n";

while (($line = fgets(STDIN)) !== false) {
    $request = new Request($line);
    try {
        if ($style === 'autocommit') {
            deposit($request);
        } elseif ($style === 'attempts') {
            DB::transaction(fn () => transfer($request, false), $request->attempts);
        } else {
            laravelTransaction(fn () => transfer($request, $style === 'nested'), $request->attempts);
        }
        echo "confirmed\n";
    } catch (Throwable $error) {
        echo isRolledBack($error) ? 'rolled-back ' : 'failed ', preg_replace('/\s+/', ' ', $error->getMessage()), "\n";
        if ($style !== 'worker' || (new LostConnectionDetector())->causedByLostConnection($error)) {
            $capsule->getDatabaseManager()->purge();
        }
        // The stack trace can hold a reference that keeps the purged connection open.
        unset($error);
    }
}
