// Exercises the common features of mysql2 through the proxy, before and after a switchover.
//
// Arguments: PORT CA_FILE. Prints `ready` when its connections are set up for the switchover, waits for a line of
// input, checks the connections, and prints `ready` again.

const assert = require("node:assert");
const { createHash } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { once } = require("node:events");
const { Readable } = require("node:stream");
const mysql = require("mysql2/promise");

const [port, ca] = process.argv.slice(2);
const login = { host: "127.0.0.1", port: Number(port), user: "app", password: "app", database: "app" };
const tls = { ssl: { ca: readFileSync(ca) } };
const LINES = 20_000;

async function errorCode(action) {
  try {
    return `expected an error, got ${JSON.stringify(await action())}`;
  } catch (error) {
    return error.errno ?? error;
  }
}

async function check(session) {
  await session.query("DROP TABLE IF EXISTS by_node");
  await session.query("CREATE TABLE by_node (id INT PRIMARY KEY, v LONGTEXT)");
  await session.beginTransaction();
  await session.query("INSERT INTO by_node VALUES (1, 'lost')");
  await session.rollback();
  const [inserted] = await session.execute("INSERT INTO by_node VALUES (?, ?), (2, NULL)", [1, "ä"]);
  assert.equal(inserted.affectedRows, 2);
  assert.equal(await errorCode(() => session.query("INSERT INTO by_node VALUES (1, '')")), 1062);
  assert.equal(await errorCode(() => session.query("SELEKT 1")), 1064);
  const [rows] = await session.execute("SELECT id, v FROM by_node WHERE id < ? ORDER BY id", [3]);
  assert.deepEqual(rows.map((row) => [row.id, row.v]), [[1, "ä"], [2, null]]);

  // A value that does not fit into one protocol packet (16 MiB).
  const text = "0123456789abcdef".repeat((17 << 20) / 16);
  await session.query("INSERT INTO by_node VALUES (3, ?)", [text]);
  const [[large]] = await session.query("SELECT v, SHA2(v, 256) AS digest FROM by_node WHERE id = 3");
  assert.ok(large.v === text);
  assert.equal(large.digest, createHash("sha256").update(text).digest("hex"));
  await session.query("DELETE FROM by_node WHERE id = 3");
}

async function checkMultiResults(session) {
  const multiStatement = "SELECT 1 AS a; INSERT INTO by_node VALUES (4, 'four'); SELECT 2 AS b; DELETE FROM by_node WHERE id = 4";
  const [[first, second, third, last]] = await session.query(multiStatement);
  assert.deepEqual([first[0].a, second.affectedRows, third[0].b, last.affectedRows], [1, 1, 2, 1]);
  await session.query("DROP PROCEDURE IF EXISTS p_by_node");
  await session.query("CREATE PROCEDURE p_by_node() BEGIN SELECT 5 AS a; UPDATE by_node SET v = 5; COMMIT; END");
  const [called] = await session.query("CALL p_by_node()");
  assert.equal(called[0][0].a, 5);
}

async function checkLoadData(session) {
  const lines = Array.from({ length: LINES }, (_, number) => `${number + 10}\tline ${number}\n`);
  const sql = "LOAD DATA LOCAL INFILE 'lines' INTO TABLE by_node";
  const [loaded] = await session.query({ sql, infileStreamFactory: () => Readable.from([Buffer.from(lines.join(""))]) });
  assert.equal(loaded.affectedRows, LINES);
  const [deleted] = await session.query("DELETE FROM by_node WHERE id > 9");
  assert.equal(deleted.affectedRows, LINES);
}

async function checkIdle(session) {
  const [[row]] = await session.execute("SELECT @@time_zone AS zone, ? AS v", ["a"]);
  assert.deepEqual([row.zone, row.v], ["+05:00", "a"]);
  await session.execute("UPDATE by_node SET v = CONCAT(v, ?) WHERE id = 1", ["x"]);
}

async function main() {
  for (const tlsOptions of [tls, {}]) {
    const session = await mysql.createConnection({ ...login, ...tlsOptions, multipleStatements: true });
    for (const step of [check, checkMultiResults, checkLoadData]) {
      await step(session);
      console.log("mysql2", tlsOptions === tls ? "with" : "without", "TLS:", step.name);
    }
    await session.end();
  }
  const pool = mysql.createPool({ ...login, ...tls, connectionLimit: 4 });
  const idle = [await mysql.createConnection({ ...login, ...tls }), await mysql.createConnection(login)];
  for (const session of idle) {
    await session.query("SET time_zone = '+05:00'");
    await checkIdle(session);
  }
  await Promise.all([1, 2, 3, 4].map(() => pool.query("SELECT SLEEP(0.1)")));
  const session = await pool.getConnection();
  const insert = () => session.query("INSERT INTO by_node VALUES (5, 'again')");
  await session.beginTransaction();
  await insert();
  console.log("ready");
  await once(process.stdin, "data");

  for (const session of idle) await checkIdle(session);
  assert.equal(await errorCode(insert), 1213);
  await session.beginTransaction();
  await insert();
  await session.commit();
  session.release();
  const results = await Promise.all([1, 2, 3, 4].map(() => pool.query("SELECT COUNT(*) AS count FROM by_node")));
  assert.deepEqual(results.map(([[row]]) => row.count), [3, 3, 3, 3]);
  // Some pools send COM_CHANGE_USER before they reuse a connection.
  await idle[0].changeUser({ user: "app", password: "app", database: "app" });
  assert.equal((await idle[0].query("SELECT 7 AS n"))[0][0].n, 7);
  console.log("ready");
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
