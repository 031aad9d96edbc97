<?php
// The bank in Doctrine DBAL. See README.md for the protocol.
declare(strict_types=1);

use Doctrine\DBAL\Connection;
use Doctrine\DBAL\DriverManager;
use Doctrine\DBAL\Exception\DeadlockException;
use Doctrine\DBAL\Exception\DriverException;

ini_set('display_errors', 'stderr');
require 'Doctrine/DBAL/autoload.php';
require __DIR__ . '/request.php';

const DEPOSIT = 'INSERT INTO deposits VALUES (?, 1) ON DUPLICATE KEY UPDATE times = times + 1';

function doctrineTransaction(Connection $db, Closure $work, int $attempts = 3): mixed
{
    for ($attempt = 1; ; $attempt++) {
        try {
            return $db->transactional($work);
        } catch (DriverException | PDOException $error) {
            if ($db->isTransactionActive()) {
                $db->close(); // After a failed begin or savepoint, DBAL's nesting level is wrong.
            }
            $code = $error instanceof PDOException ? $error->errorInfo[1] ?? null : $error->getCode();
            if ($code !== 1213 || $attempt === $attempts) {
                throw $error;
            }
        }
    }
}

function isRolledBack(Throwable $error): bool
{
    return $error instanceof DeadlockException
        || ($error instanceof PDOException && ($error->errorInfo[1] ?? null) === 1213);
}

function transfer(Connection $db, Request $request, bool $isNested): void
{
    $insert = fn (int $amount) => $db->insert('ledger', ['transfer' => $request->id, 'amount' => $amount]);
    $secondInsert = function () use ($request, $insert): void {
        $request->pauseAt('middle');
        $insert(7);
    };
    $request->pauseAt('begin');
    $insert(-10);
    $isNested ? $db->transactional($secondInsert) : $secondInsert();
    $insert(3);
    $request->pauseAt('commit');
}

function deposit(Connection $db, Request $request): void
{
    // DBAL connects lazily, so connect before the pause.
    $db->getNativeConnection();
    $request->pauseAt('begin', 'middle', 'commit');
    for ($attempt = 1; ; $attempt++) {
        try {
            $db->executeStatement(DEPOSIT, [$request->id]);
            return;
        } catch (DeadlockException $error) {
            if ($attempt === $request->attempts) {
                throw $error;
            }
        }
    }
}

[, $port, $caFile, $framework, $style] = $argv;
if ($framework !== 'doctrine' || !in_array($style, ['sequential', 'nested', 'autocommit'], true)) {
    throw new InvalidArgumentException("unsupported framework or style: $framework $style");
}
$db = DriverManager::getConnection([
    'driver' => 'pdo_mysql',
    'host' => '127.0.0.1',
    'port' => (int) $port,
    'dbname' => 'app',
    'user' => 'app',
    'password' => 'app',
    'charset' => 'utf8mb4',
    'driverOptions' => [PDO::MYSQL_ATTR_SSL_CA => $caFile, PDO::MYSQL_ATTR_SSL_VERIFY_SERVER_CERT => true],
]);
if ($style === 'nested') {
    // By default, DBAL 3 only counts nested transactions.
    $db->setNestTransactionsWithSavepoints(true);
}
$db->fetchOne('SELECT 1');
echo "ready\n";

while (($line = fgets(STDIN)) !== false) {
    $request = new Request($line);
    try {
        if ($style === 'autocommit') {
            deposit($db, $request);
        } else {
            doctrineTransaction($db, fn () => transfer($db, $request, $style === 'nested'), $request->attempts);
        }
        echo "confirmed\n";
    } catch (Throwable $error) {
        echo isRolledBack($error) ? 'rolled-back ' : 'failed ', preg_replace('/\s+/', ' ', $error->getMessage()), "\n";
        $db->close();
        // The stack trace can hold a reference that keeps the connection open.
        unset($error);
    }
}
