<?php
// Whatever people do with PDO, before and after a change of the primary.
//
// Called with a port and the authority's certificate. It says `ready` when its connections wait for another primary,
// and goes on at the next line.

[, $port, $ca] = $argv;
const LINES = 20000;

function connect(bool $tls, array $more = []): PDO
{
    global $port, $ca;
    $secure = $tls ? [PDO::MYSQL_ATTR_SSL_CA => $ca, PDO::MYSQL_ATTR_SSL_VERIFY_SERVER_CERT => true] : [];
    $options = [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION, PDO::MYSQL_ATTR_LOCAL_INFILE => true];
    return new PDO("mysql:host=127.0.0.1;port=$port;dbname=app;charset=utf8mb4", 'app', 'app', $secure + $more + $options);
}

function must(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new Exception(substr(var_export($found, true), 0, 500) . ' is not ' . substr(var_export($expected, true), 0, 500));
    }
}

function errorOf(callable $action): int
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
    must(errorOf(fn() => $insert->execute([1, ''])), 1062);
    must(errorOf(fn() => $session->query('SELEKT 1')), 1064);
    $select = $session->prepare('SELECT v FROM by_pdo WHERE id < ? ORDER BY id');
    $select->execute([3]);
    must($select->fetchAll(PDO::FETCH_COLUMN), ['ä', null]);

    // More than one packet of the protocol holds.
    $text = str_repeat('0123456789abcdef', (17 << 20) / 16);
    $insert->execute([3, $text]);
    [$found, $digest] = $session->query('SELECT v, SHA2(v, 256) FROM by_pdo WHERE id = 3')->fetch(PDO::FETCH_NUM);
    must($found === $text, true);
    must($digest, hash('sha256', $text));
    must($session->exec('DELETE FROM by_pdo WHERE id = 3'), 1);
}

function checkResults(PDO $session): void
{
    $several = "SELECT 1; INSERT INTO by_pdo VALUES (4, 'four'); SELECT 2; DELETE FROM by_pdo WHERE id = 4";
    $found = [];
    $result = $session->query($several);
    do {
        $found[] = $result->columnCount() ? $result->fetchAll(PDO::FETCH_COLUMN) : $result->rowCount();
    } while ($result->nextRowset());
    must(array_map(fn($rows) => is_array($rows) ? (int) $rows[0] : $rows, $found), [1, 1, 2, 1]);
    $session->exec('DROP PROCEDURE IF EXISTS p_by_pdo');
    $session->exec('CREATE PROCEDURE p_by_pdo() BEGIN SELECT 5; UPDATE by_pdo SET v = 5; COMMIT; END');
    $result = $session->query('CALL p_by_pdo()');
    must((int) $result->fetchColumn(), 5);
    $result->closeCursor();
}

function checkFile(PDO $session): void
{
    $file = tempnam(sys_get_temp_dir(), 'lines');
    $lines = array_map(fn($number) => $number + 10 . "\tline $number\n", range(0, LINES - 1));
    file_put_contents($file, $lines);
    must($session->exec("LOAD DATA LOCAL INFILE '$file' INTO TABLE by_pdo"), LINES);
    unlink($file);
    must($session->exec('DELETE FROM by_pdo WHERE id > 9'), LINES);
}

foreach ([true, false] as $tls) {
    // mysqld prepares one statement at a time, so only PDO's own way takes several.
    $session = connect($tls, [PDO::ATTR_EMULATE_PREPARES => $tls]);
    foreach ($tls ? ['check', 'checkResults', 'checkFile'] : ['check', 'checkFile'] as $step) {
        $step($session);
        echo 'PDO ', $tls ? 'with' : 'without', " TLS: $step\n";
    }
}

$checkIdle = function (PDO $session, PDOStatement $update): void {
    must($session->query('SELECT @@time_zone')->fetchColumn(), '+05:00');
    $update->execute(['x']);
    must($update->rowCount(), 1);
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

foreach ($idle as $one) {
    $checkIdle(...$one);
}
must(errorOf($insert), 1213);
if ($session->inTransaction()) {
    $session->rollBack();
}
$session->beginTransaction();
$insert();
$session->commit();
must((int) connect(true)->query('SELECT COUNT(*) FROM by_pdo')->fetchColumn(), 3);
echo "ready\n";
