// The application of the row "a job of BullMQ". Its arguments are a port and a database.
//
// It prints a line when it is ready. Each line of input is a number of jobs, which it adds one by one. It prints a line
// when its worker has completed them.
const readline = require('node:readline');
const { Queue, Worker } = require('bullmq');

const PRODUCERS = 16;

async function main() {
  const [port, db] = process.argv.slice(2).map(Number);
  const connection = { host: '127.0.0.1', port, db };
  const queue = new Queue('mail', { connection });
  const worker = new Worker('mail', async (job) => job.data.user, { connection, concurrency: 16 });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  console.log('ready');

  for await (const line of readline.createInterface({ input: process.stdin })) {
    let unsent = Number(line);
    let open = unsent;
    const { promise, resolve } = Promise.withResolvers();
    worker.removeAllListeners('completed').on('completed', () => --open === 0 && resolve());

    const produce = async () => {
      while (unsent-- > 0) await queue.add('send', { user: unsent, subject: 'Your order' }, { removeOnComplete: 100 });
    };
    await Promise.all([promise, ...Array.from({ length: PRODUCERS }, produce)]);
    console.log('done');
  }
  await Promise.all([queue.close(), worker.close()]);
}

main();
