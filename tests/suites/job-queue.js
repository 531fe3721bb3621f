// The application of tests/suites/job-queue. Its arguments are the addresses of the gateways.
//
// Each line of input is a number of further jobs. The program prints a line when a quarter of them are acknowledged.
// Beyond that number it adds jobs slowly, so that the queue is never idle. At the end of the input it waits for the
// workers, and compares the database with the replies that it got.
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { FlowProducer, Worker } = require('bullmq');
const Redis = require('ioredis');

const DATABASE = 1;
const QUEUES = ['orders', 'items'];
const ITEMS = 4;
const PRODUCERS_FOR_EACH_GATEWAY = 8;
const PAUSE_MS = 500;
// BullMQ counts an error of the server at the end of a job as a failure of that job.
const ATTEMPTS = 100;
// A job whose worker lost the reply runs again after its lock has expired.
const WORKER_OPTIONS = { concurrency: 16, lockDuration: 5000, stalledInterval: 2000, maxStalledCount: ATTEMPTS };
// The workers have hung if they complete no job in this time.
const STUCK_MS = 120_000;
const CHECKS_AT_ONCE = 500;

const transactions = [];
const delivered = new Set();
const hasRun = new Set();
const completed = new Set();
const faults = [];
const errors = new Map();
let acknowledgedJobs = 0;
let wantedJobs = 0;
let inputHasEnded = false;

function countError(error) {
  const kind = error.message.replace(/\d+/g, 'N').slice(0, 120);
  errors.set(kind, (errors.get(kind) ?? 0) + 1);
}

/** One order and its items. BullMQ runs the order when all its items are complete. */
function jobsOf(number) {
  const job = (queueName, jobId) => ({ name: 'job', queueName, opts: { jobId, attempts: ATTEMPTS } });
  const items = Array.from({ length: ITEMS }, (_, item) => job('items', `item-${number}-${item}`));
  return [job('orders', `order-${number}`), ...items];
}

function keyOf(job) {
  return `bull:${job.queueName}:${job.opts.jobId}`;
}

async function produce(producer) {
  while (!inputHasEnded || acknowledgedJobs < wantedJobs) {
    const transaction = { number: transactions.length, isAcknowledged: false };
    transactions.push(transaction);
    const [order, ...children] = jobsOf(transaction.number);
    try {
      await producer.add({ ...order, children });
      transaction.isAcknowledged = true;
      acknowledgedJobs += 1 + ITEMS;
    } catch (error) {
      countError(error);
    }
    if (!transaction.isAcknowledged || acknowledgedJobs >= wantedJobs) await sleep(PAUSE_MS);
  }
}

async function startProducers(host) {
  // A transaction that the client sent again could complete one that was kept in part, and so hide it.
  const once = { autoResendUnfulfilledCommands: false, enableOfflineQueue: false, maxRetriesPerRequest: 0 };
  const producer = new FlowProducer({ connection: { host, db: DATABASE, retryStrategy: () => PAUSE_MS, ...once } });
  await producer.on('error', countError).waitUntilReady();
  await Promise.all(Array.from({ length: PRODUCERS_FOR_EACH_GATEWAY }, () => produce(producer)));
}

/**
 * Checks each job when the server delivers it. Its start would be too late: BullMQ holds delivered jobs while it has no
 * connection, and then runs them although their locks have expired and another worker has completed them.
 */
class CheckingWorker extends Worker {
  createJob(data, jobId) {
    delivered.add(jobId);
    if (completed.has(jobId)) faults.push(`${jobId} is delivered again after its completion was acknowledged`);
    return super.createJob(data, jobId);
  }
}

function recordCompletion(job) {
  if (completed.has(job.id)) faults.push(`the completion of ${job.id} was acknowledged twice`);
  completed.add(job.id);
}

function startWorker(host, queue) {
  const work = async (job) => {
    if (!delivered.has(job.id)) faults.push(`${job.id} was not checked: this BullMQ does not call createJob`);
    hasRun.add(job.id);
  };
  const connection = { host, db: DATABASE, retryStrategy: () => PAUSE_MS };
  const worker = new CheckingWorker(queue, work, { connection, ...WORKER_OPTIONS });
  worker.on('error', countError).on('completed', recordCompletion);
}

async function waitForWorkers(redis) {
  let last = { jobs: hasRun.size, time: Date.now() };
  while (Date.now() - last.time < STUCK_MS) {
    const lists = QUEUES.flatMap((queue) => [`bull:${queue}:wait`, `bull:${queue}:active`]);
    if ((await redis.exists(lists)) === 0) return;
    if (hasRun.size > last.jobs) last = { jobs: hasRun.size, time: Date.now() };
    await sleep(PAUSE_MS);
  }
  faults.push('jobs are left that no worker takes');
}

/** Whether the database has the transaction. */
async function check(redis, { number, isAcknowledged }) {
  const jobs = jobsOf(number);
  const kept = await redis.exists(jobs.map(keyOf));
  if (kept === 0) {
    if (isAcknowledged) faults.push(`transaction ${number} was acknowledged and is lost`);
  } else if (kept < jobs.length) {
    faults.push(`transaction ${number} is kept in part: ${kept} of ${jobs.length} jobs`);
  } else {
    for (const job of jobs.filter((job) => !hasRun.has(job.opts.jobId))) {
      faults.push(`${job.opts.jobId} has never run: ${JSON.stringify(await redis.hgetall(keyOf(job)))}`);
    }
  }
  return kept > 0;
}

async function checkAll(redis) {
  let kept = 0;
  for (let first = 0; first < transactions.length; first += CHECKS_AT_ONCE) {
    const checks = transactions.slice(first, first + CHECKS_AT_ONCE).map((transaction) => check(redis, transaction));
    kept += (await Promise.all(checks)).filter(Boolean).length;
  }
  const complete = (await redis.zcard('bull:orders:completed')) + (await redis.zcard('bull:items:completed'));
  if (complete !== kept * (1 + ITEMS)) faults.push(`${complete} jobs are complete, but ${kept} transactions are kept`);
  const failed = transactions.filter((transaction) => !transaction.isAcknowledged).length;
  console.log(`${acknowledgedJobs} jobs were acknowledged, and ${complete} are complete.`);
  console.log(`${failed} transactions got an error or no reply, and ${kept + failed - transactions.length} of them are kept.`);
}

async function main(hosts) {
  for (const host of hosts) {
    for (const queue of QUEUES) startWorker(host, queue);
  }
  const producers = Promise.all(hosts.map(startProducers));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const before = Math.max(wantedJobs, acknowledgedJobs);
    wantedJobs = before + Number(line);
    while (acknowledgedJobs < before + Number(line) / 4) await sleep(10);
    console.log('busy');
  }
  inputHasEnded = true;
  await producers;
  const redis = new Redis({ host: hosts[0], db: DATABASE });
  await waitForWorkers(redis);
  await checkAll(redis);
  for (const [kind, count] of errors) console.log(`${count} times: ${kind}`);
  console.log([`${faults.length} faults`, ...faults.slice(0, 20)].join('\n'));
  process.exit(faults.length === 0 ? 0 : 1);
}

main(process.argv.slice(2));
