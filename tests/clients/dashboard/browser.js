// Opens a page in Chromium, evaluates each line of standard input in it, and prints each result as one line of JSON.
//
// Arguments: an empty directory for the profile, the URL, and for HTTPS the CA, the client certificate and its key.
"use strict";
const { execFileSync, spawn } = require("child_process"), fs = require("fs"), readline = require("readline");
const [home, url, ca, certificate, key] = process.argv.slice(2);

if (ca) {
  const store = `${home}/.pki/nssdb`, run = (program, ...args) => execFileSync(program, args, { stdio: ["ignore", "ignore", "inherit"] });
  fs.mkdirSync(store, { recursive: true });
  run("certutil", "-d", `sql:${store}`, "-N", "--empty-password");
  run("certutil", "-d", `sql:${store}`, "-A", "-n", "cluster", "-t", "C,,", "-i", ca);
  run("openssl", "pkcs12", "-export", "-in", certificate, "-inkey", key, "-passout", "pass:", "-out", `${home}/client.p12`);
  run("pk12util", "-d", `sql:${store}`, "-i", `${home}/client.p12`, "-W", "");
  // Without this, the browser would ask the user to choose the certificate.
  const exceptions = { auto_select_certificate: { [`${new URL(url).origin},*`]: { setting: { filters: [{}] } } } };
  fs.mkdirSync(`${home}/profile/Default`, { recursive: true });
  fs.writeFileSync(`${home}/profile/Default/Preferences`, JSON.stringify({ profile: { content_settings: { exceptions } } }));
}

const flags = [
  "--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
  "--no-proxy-server", "--host-resolver-rules=MAP *.quorate 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-pipe",
  `--user-data-dir=${home}/profile`, ...(process.getuid() === 0 ? ["--no-sandbox"] : []),
];
const browser = spawn("chromium", flags, { env: { ...process.env, HOME: home }, stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] });
const pending = new Map();
let received = "", lastId = 0;
browser.stdio[4].setEncoding("utf8").on("data", text => {
  const messages = (received + text).split("\0");
  received = messages.pop();
  for (const { id, result } of messages.map(message => JSON.parse(message))) pending.get(id)?.(result);
});
const send = (method, params, sessionId) => new Promise(resolve => {
  pending.set(++lastId, resolve);
  browser.stdio[3].write(JSON.stringify({ id: lastId, method, params, sessionId }) + "\0");
});

(async () => {
  const { targetId } = await send("Target.createTarget", { url });
  const { sessionId } = await send("Target.attachToTarget", { targetId, flatten: true });
  for await (const expression of readline.createInterface({ input: process.stdin })) {
    const reply = await send("Runtime.evaluate", { expression, returnByValue: true, awaitPromise: true }, sessionId);
    console.log(JSON.stringify(reply?.exceptionDetails ? reply.result.description : reply?.result.value ?? null));
  }
  send("Browser.close");
})();
