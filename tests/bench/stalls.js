// The callers of `tests/bench/stalls freezes` that use node-redis, ioredis and BullMQ. They have their default settings,
// except for the lock of a job.
//
// It prints a line when it is connected. Each line of input is a number of seconds for which the scripts are called.
// At the end of the input it prints the callers, with their outcomes.
const { EventEmitter, once } = require("node:events");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Ioredis = require("ioredis");
const nodeRedis = require("redis");

const HOST = "127.0.0.1";
// BullMQ needs several scripts for a job, so it gets fewer calls.
const PAUSES_PER_JOB = 3;
// BullMQ needs up to a minute to find a job whose reply was lost.
const DRAIN_MS = 90_000;
const JOB_LOCK_MS = 3_600_000;

const { callers, script, pauseSeconds } = JSON.parse(process.argv[2]);
const input = new EventEmitter().setMaxListeners(0);
const clients = new Map();
let scriptsUntil = 0;
let hasEnded = false;

const pause = (count = 1) => sleep(Math.random() * 2000 * pauseSeconds * count);
const describe = (error) => `${error.constructor.name}: ${error.message}`.split("\n")[0];
// A library reports each lost connection to its listener. Only a call that fails is counted.
const ignore = () => {};
// BullMQ warns of each server that may evict. These servers never fill up.
console.warn = ignore;

async function connectNodeRedis({ port, is_cluster: isCluster }) {
  const url = `redis://${HOST}:${port}`;
  const client = isCluster ? nodeRedis.createCluster({ rootNodes: [{ url }] }) : nodeRedis.createClient({ url });
  await client.on("error", ignore).connect();
  return { incr: (key) => client.incr(key), rotate: (key) => client.eval(script, { keys: [key] }) };
}

async function connectIoredis({ port, is_cluster: isCluster }) {
  const client = isCluster ? new Ioredis.Cluster([{ host: HOST, port }]) : new Ioredis({ host: HOST, port });
  await client.on("error", ignore).ping();
  return { incr: (key) => client.incr(key), rotate: (key) => client.eval(script, 1, key) };
}

/** The callers of one library at one port share a client. */
function clientOf(caller) {
  const name = `${caller.library} ${caller.port}`;
  if (!clients.has(name)) clients.set(name, caller.library === "ioredis" ? connectIoredis(caller) : connectNodeRedis(caller));
  return clients.get(name);
}

async function record(caller, call) {
  try {
    await call;
    caller.acknowledged += 1;
  } catch (error) {
    caller.errors.push(describe(error));
    await pause();
  }
}

// Each of the next three functions connects, and returns a function that calls until the end of the input.
async function counter(caller) {
  const client = await clientOf(caller);
  return async () => {
    while (!hasEnded) {
      await record(caller, client.incr(caller.key));
      await pause();
    }
  };
}

async function list(caller) {
  const client = await clientOf(caller);
  return async () => {
    while (!hasEnded) {
      await (Date.now() < scriptsUntil ? record(caller, client.rotate(caller.key)) : once(input, "change"));
    }
  };
}

/** At a gateway, the queue is in database 1. In a cluster, its keys share a hash tag. */
async function queue(caller) {
  const address = { host: HOST, port: caller.port };
  // BullMQ accepts only a cluster client of its own version of ioredis.
  const { Cluster } = require(require.resolve("ioredis", { paths: [require.resolve("bullmq")] }));
  const options = () =>
    caller.is_cluster ? { connection: new Cluster([address]), prefix: `{${caller.key}}` } : { connection: { ...address, db: 1 } };

  const runs = new Map();
  const count = async (job) => void runs.set(job.data.number, (runs.get(job.data.number) ?? 0) + 1);
  const report = (error) => {
    // While all servers stand still, ioredis gives up each refresh of the slots and each new connection after a second, also
    // with Redis. No call has failed then. Whether the idle worker hears of the connections is a race within the library.
    const isFromReconnect = error.name === "ClusterAllFailedError" || error.message === "None of startup nodes is available";
    if (!isFromReconnect) caller.errors.push(describe(error).replace(/\d+/g, "N"));
  };
  const producer = new Queue(caller.key, options()).on("error", report);
  // The default lock of 30 s would expire whenever a longer freeze happens to meet a running job, also with Redis.
  const worker = new Worker(caller.key, count, { ...options(), lockDuration: JOB_LOCK_MS }).on("error", report);
  await Promise.all([producer.waitUntilReady(), worker.waitUntilReady()]);

  return async () => {
    const added = [];
    for (let number = 0; !hasEnded; number += 1) {
      await record(caller, producer.add("job", { number }).then(() => added.push(number)));
      await pause(PAUSES_PER_JOB);
    }

    const deadline = Date.now() + DRAIN_MS;
    while (added.some((number) => !runs.has(number)) && Date.now() < deadline) await pause();
    caller.jobsOff = added.filter((number) => runs.get(number) !== 1).length;
  };
}

async function main() {
  const kinds = { counter, list, queue };
  const loops = await Promise.all(callers.map((caller) => kinds[caller.kind](caller)));
  const finished = Promise.all(loops.map((loop) => loop()));
  console.log("connected");

  for await (const line of readline.createInterface({ input: process.stdin })) {
    scriptsUntil = Date.now() + 1000 * Number(line);
    input.emit("change");
  }
  hasEnded = true;
  input.emit("change");

  await finished;
  process.stdout.write(JSON.stringify(callers), () => process.exit());
}

main();
