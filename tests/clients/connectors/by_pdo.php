<?php
// Exercises the common features of PDO through the proxy, before and after a switchover.
//
// Arguments: PORT CA_FILE. Prints `ready` when its connections are set up for the switchover, waits for a line of
// input, checks the connections, and prints `ready` again.

[, $port, $ca] = $argv;
const LINES = 20000;

function connect(bool $tls, array $extraOptions = []): PDO
{
    global $port, $ca;
    $tlsOptions = $tls ? [PDO::MYSQL_ATTR_SSL_CA => $ca, PDO::MYSQL_ATTR_SSL_VERIFY_SERVER_CERT => true] : [];
    $options = [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION, PDO::MYSQL_ATTR_LOCAL_INFILE => true];
    return new PDO("mysql:host=127.0.0.1;port=$port;dbname=app;charset=utf8mb4", 'app', 'app', $tlsOptions + $extraOptions + $options);
}

function assertSame(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new Exception('expected ' . substr(var_export($expected, true), 0, 500) . ', got ' . substr(var_export($found, true), 0, 500));
    }
}

function errorCode(callable $action): int
{
    try {
        $action();
        return 0;
    } catch (PDOException $error) {
        return $error->errorInfo[1];
    }
}

function check(PDO $session): void
{
    $session->exec('DROP TABLE IF EXISTS by_pdo');
    $session->exec('CREATE TABLE by_pdo (id INT PRIMARY KEY, v LONGTEXT)');
    $session->beginTransaction();
    $session->exec("INSERT INTO by_pdo VALUES (1, 'lost')");
    $session->rollBack();
    $insert = $session->prepare('INSERT INTO by_pdo VALUES (?, ?)');
    $insert->execute([1, 'ä']);
    $insert->execute([2, null]);
    assertSame(errorCode(fn() => $insert->execute([1, ''])), 1062);
    assertSame(errorCode(fn() => $session->query('SELEKT 1')), 1064);
    $select = $session->prepare('SELECT v FROM by_pdo WHERE id < ? ORDER BY id');
    $select->execute([3]);
    assertSame($select->fetchAll(PDO::FETCH_COLUMN), ['ä', null]);

    // A value that does not fit into one protocol packet (16 MiB).
    $text = str_repeat('0123456789abcdef', (17 << 20) / 16);
    $insert->execute([3, $text]);
    [$found, $digest] = $session->query('SELECT v, SHA2(v, 256) FROM by_pdo WHERE id = 3')->fetch(PDO::FETCH_NUM);
    assertSame($found === $text, true);
    assertSame($digest, hash('sha256', $text));
    assertSame($session->exec('DELETE FROM by_pdo WHERE id = 3'), 1);
}

function checkMultiResults(PDO $session): void
{
    $multiStatement = "SELECT 1; INSERT INTO by_pdo VALUES (4, 'four'); SELECT 2; DELETE FROM by_pdo WHERE id = 4";
    $found = [];
    $result = $session->query($multiStatement);
    do {
        $found[] = $result->columnCount() ? $result->fetchAll(PDO::FETCH_COLUMN) : $result->rowCount();
    } while ($result->nextRowset());
    assertSame(array_map(fn($rows) => is_array($rows) ? (int) $rows[0] : $rows, $found), [1, 1, 2, 1]);
    $session->exec('DROP PROCEDURE IF EXISTS p_by_pdo');
    $session->exec('CREATE PROCEDURE p_by_pdo() BEGIN SELECT 5; UPDATE by_pdo SET v = 5; COMMIT; END');
    $result = $session->query('CALL p_by_pdo()');
    assertSame((int) $result->fetchColumn(), 5);
    $result->closeCursor();
}

function checkLoadData(PDO $session): void
{
    $file = tempnam(sys_get_temp_dir(), 'lines');
    $lines = array_map(fn($number) => $number + 10 . "\tline $number\n", range(0, LINES - 1));
    file_put_contents($file, $lines);
    assertSame($session->exec("LOAD DATA LOCAL INFILE '$file' INTO TABLE by_pdo"), LINES);
    unlink($file);
    assertSame($session->exec('DELETE FROM by_pdo WHERE id > 9'), LINES);
}

foreach ([true, false] as $tls) {
    // mysqld cannot prepare a multi-statement query, so `checkMultiResults` runs only with PDO's emulated prepares.
    $session = connect($tls, [PDO::ATTR_EMULATE_PREPARES => $tls]);
    foreach ($tls ? ['check', 'checkMultiResults', 'checkLoadData'] : ['check', 'checkLoadData'] as $step) {
        $step($session);
        echo 'PDO ', $tls ? 'with' : 'without', " TLS: $step\n";
    }
}

$checkIdle = function (PDO $session, PDOStatement $update): void {
    assertSame($session->query('SELECT @@time_zone')->fetchColumn(), '+05:00');
    $update->execute(['x']);
    assertSame($update->rowCount(), 1);
};
$idle = [];
foreach ([true, false] as $tls) {
    $session = connect($tls, [PDO::ATTR_EMULATE_PREPARES => false]);
    $session->exec("SET time_zone = '+05:00'");
    $idle[] = [$session, $session->prepare('UPDATE by_pdo SET v = CONCAT(v, ?) WHERE id = 1')];
    $checkIdle(...end($idle));
}
$session = connect(true);
$insert = fn() => $session->exec("INSERT INTO by_pdo VALUES (5, 'again')");
$session->beginTransaction();
$insert();
echo "ready\n";
fgets(STDIN);

foreach ($idle as $connection) {
    $checkIdle(...$connection);
}
assertSame(errorCode($insert), 1213);
if ($session->inTransaction()) {
    $session->rollBack();
}
$session->beginTransaction();
$insert();
$session->commit();
assertSame((int) connect(true)->query('SELECT COUNT(*) FROM by_pdo')->fetchColumn(), 3);
echo "ready\n";
