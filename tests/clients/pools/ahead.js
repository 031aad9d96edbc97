// Pipelines commands, that is, sends them without waiting for earlier responses, while the primary changes.
//
// Arguments: PORT CA_FILE. Prints `ready` once the writers have made progress, and writes until stdin is closed. Then
// it checks that the table matches the responses, and prints three numbers: all batches, those that got error 1213,
// and those that lost their connection.

const assert = require("node:assert");
const { readFileSync } = require("node:fs");
const { once } = require("node:events");
const mariadb = require("mariadb");

const [port, ca] = process.argv.slice(2);
const login = { host: "127.0.0.1", port: Number(port), user: "app", password: "app", database: "app" };
const WRITERS = 8;
const ER_LOCK_DEADLOCK = 1213;
let isRunning = true;

// The connector checks the certificate against the name `localhost` for any address, so skip the name check.
const ssl = { ca: readFileSync(ca), checkServerIdentity: () => undefined };
const connect = () => mariadb.createConnection({ ...login, ssl, connectTimeout: 30_000 });

// Sends all statements at once, and returns an error number for each: 0 for success, -1 for a lost connection.
async function sendBatch(session, statements) {
  const results = await Promise.allSettled(statements.map((sql) => session.query(sql)));
  return results.map(({ reason }) => (reason ? (reason.fatal ? -1 : reason.errno) : 0));
}

async function write(writer, batches) {
  let session = await connect();
  for (let number = 0; isRunning; number++) {
    const row = (part) => `INSERT INTO ahead VALUES (${writer}, ${number}, ${part})`;
    const isTransaction = number % 2 === 0;
    const statements = isTransaction ? ["BEGIN", row(1), row(2), row(3), "COMMIT"] : [row(1), row(2), row(3)];
    const errors = await sendBatch(session, statements);
    assert(errors.every((error) => [0, -1, ER_LOCK_DEADLOCK].includes(error)), `${writer} ${number}: ${errors}`);
    batches.push({ writer, number, isTransaction, errors: isTransaction ? errors : [0, ...errors] });
    if (errors.includes(-1)) {
      session.destroy();
      session = await connect();
    }
  }
  await session.end();
}

function check({ writer, number, isTransaction, errors }, parts) {
  const message = `writer ${writer}, batch ${number}: errors [${errors}] do not match rows [${parts}]`;
  if (isTransaction) {
    // A transaction is atomic, regardless of the responses to its statements.
    assert([0, 3].includes(parts.length), message);
    if (!errors.includes(-1)) assert.equal(parts.length, errors.every((error) => error === 0) ? 3 : 0, message);
    return;
  }
  for (const part of [1, 2, 3]) {
    const count = parts.filter((found) => found === part).length;
    const expected = { 0: [1], [ER_LOCK_DEADLOCK]: [0], [-1]: [0, 1] }[errors[part]];
    assert(expected.includes(count), message);
  }
}

async function main() {
  const setup = await connect();
  await setup.query("DROP TABLE IF EXISTS ahead");
  await setup.query("CREATE TABLE ahead (writer INT, number INT, part INT, KEY (writer, number))");
  const batches = [];
  const writers = Array.from({ length: WRITERS }, (_, writer) => write(writer, batches));
  while (batches.length < 10 * WRITERS) await new Promise((resolve) => setTimeout(resolve, 10));
  console.log("ready");
  process.stdin.resume();
  await once(process.stdin, "end");
  isRunning = false;
  await Promise.all(writers);
  const rows = await setup.query("SELECT writer, number, part FROM ahead");
  const found = new Map();
  for (const { writer, number, part } of rows) {
    const key = `${writer} ${number}`;
    found.set(key, [...(found.get(key) ?? []), part]);
  }
  for (const batch of batches) check(batch, found.get(`${batch.writer} ${batch.number}`) ?? []);
  const count = (error) => batches.filter(({ errors }) => errors.includes(error)).length;
  console.log(`${batches.length} ${count(ER_LOCK_DEADLOCK)} ${count(-1)}`);
  await setup.end();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
