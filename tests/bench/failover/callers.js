// Callers that share connections of ioredis, with its default settings. They do what `call_until` of clients.py does.
// It prints a line when it is connected, reads the seconds to run, and prints the callers' outcomes.
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const { port, databases, callersPerConnection, keys, value, pauseSeconds, writeShare } = JSON.parse(process.argv[2]);
const now = () => performance.now() / 1000;

async function readOrWrite(client) {
  const key = keys[Math.floor(Math.random() * keys.length)];
  return Math.random() < writeShare ? (await client.set(key, value)) === "OK" : (await client.get(key)) === value;
}

async function callUntil(end, client) {
  const outcome = { errors: 0, longest_wait: 0 };
  let waitingSince = null;
  while (now() < end || waitingSince) {
    waitingSince ??= now();
    if (await readOrWrite(client).catch(() => false)) {
      outcome.longest_wait = Math.max(outcome.longest_wait, now() - waitingSince);
      waitingSince = null;
    } else {
      outcome.errors += 1;
    }
    await sleep(Math.random() * 2000 * pauseSeconds);
  }
  return outcome;
}

async function main() {
  const callers = [];
  for (const db of databases) {
    const client = new Redis({ host: "127.0.0.1", port, db });
    // Without a listener, ioredis prints each lost connection. A call that fails is still counted.
    client.on("error", () => {});
    await client.ping();
    callers.push(...Array(callersPerConnection).fill(client));
  }
  console.log("connected");

  const [seconds] = await once(process.stdin, "data");
  const end = now() + Number(seconds.toString());
  console.log(JSON.stringify(await Promise.all(callers.map((client) => callUntil(end, client)))));
  process.exit();
}

main();
