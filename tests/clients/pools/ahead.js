// Connections whose commands are sent before the answers to others have come, through changes of the primary.
//
// Called with a port and the authority's certificate. It says `ready` when all have written something, and goes on until
// its input ends. Then each row is there as its writer was told, or it ends with an error.

const assert = require("node:assert");
const { readFileSync } = require("node:fs");
const { once } = require("node:events");
const mariadb = require("mariadb");

const [port, ca] = process.argv.slice(2);
const login = { host: "127.0.0.1", port: Number(port), user: "app", password: "app", database: "app" };
const WRITERS = 8;
const ROLLED_BACK = 1213;
let goesOn = true;

// It asks for the name `localhost`, whatever the address is.
const ssl = { ca: readFileSync(ca), checkServerIdentity: () => undefined };
const connect = () => mariadb.createConnection({ ...login, ssl, connectTimeout: 30_000 });

// Sends all at once; gives the error numbers, 0 without one.
async function ask(session, statements) {
  const results = await Promise.allSettled(statements.map((sql) => session.query(sql)));
  return results.map(({ reason }) => (reason ? (reason.fatal ? -1 : reason.errno) : 0));
}

async function write(writer, told) {
  let session = await connect();
  for (let number = 0; goesOn; number++) {
    const row = (part) => `INSERT INTO ahead VALUES (${writer}, ${number}, ${part})`;
    const isOne = number % 2 === 0;
    const statements = isOne ? ["BEGIN", row(1), row(2), row(3), "COMMIT"] : [row(1), row(2), row(3)];
    const errors = await ask(session, statements);
    assert(errors.every((error) => [0, -1, ROLLED_BACK].includes(error)), `${writer} ${number}: ${errors}`);
    told.push({ writer, number, isOne, errors: isOne ? errors : [0, ...errors] });
    if (errors.includes(-1)) {
      session.destroy();
      session = await connect();
    }
  }
  await session.end();
}

function check({ writer, number, isOne, errors }, parts) {
  const what = `${writer} ${number}: ${errors}, but ${parts}`;
  if (isOne) {
    // All of it or nothing, whatever became of its statements.
    assert([0, 3].includes(parts.length), what);
    if (!errors.includes(-1)) assert.equal(parts.length, errors.every((error) => error === 0) ? 3 : 0, what);
    return;
  }
  for (const part of [1, 2, 3]) {
    const count = parts.filter((found) => found === part).length;
    const expected = { 0: [1], [ROLLED_BACK]: [0], [-1]: [0, 1] }[errors[part]];
    assert(expected.includes(count), what);
  }
}

async function main() {
  const setup = await connect();
  await setup.query("DROP TABLE IF EXISTS ahead");
  await setup.query("CREATE TABLE ahead (writer INT, number INT, part INT, KEY (writer, number))");
  const told = [];
  const writers = Array.from({ length: WRITERS }, (_, writer) => write(writer, told));
  while (told.length < 10 * WRITERS) await new Promise((resolve) => setTimeout(resolve, 10));
  console.log("ready");
  process.stdin.resume();
  await once(process.stdin, "end");
  goesOn = false;
  await Promise.all(writers);
  const rows = await setup.query("SELECT writer, number, part FROM ahead");
  const found = new Map();
  for (const { writer, number, part } of rows) {
    const key = `${writer} ${number}`;
    found.set(key, [...(found.get(key) ?? []), part]);
  }
  for (const one of told) check(one, found.get(`${one.writer} ${one.number}`) ?? []);
  const count = (error) => told.filter(({ errors }) => errors.includes(error)).length;
  console.log(`${told.length} ${count(ROLLED_BACK)} ${count(-1)}`);
  await setup.end();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
