// One process of an application with cache-manager or bentocache: caller.mjs NAME. `run` describes the protocol.
import { createInterface } from 'node:readline';

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const input = async () => (await lines.next()).value;

function load() {
  console.log('load');
  return input();
}

async function withCacheManager(port) {
  const { createCache } = await import('cache-manager');
  const { createKeyv } = await import('@keyv/redis');
  const cache = createCache({ stores: [createKeyv(`redis://127.0.0.1:${port}`)] });
  return (key, ttl) => cache.wrap(key, load, ttl);
}

async function withBentocache(port) {
  const { BentoCache, bentostore } = await import('bentocache');
  const { redisDriver } = await import('bentocache/drivers/redis');
  const store = bentostore().useL2Layer(redisDriver({ connection: { host: '127.0.0.1', port } }));
  const cache = new BentoCache({ default: 'redis', stores: { redis: store } });
  return (key, ttl) => cache.getOrSet({ key, ttl, factory: load });
}

const connect = { 'cache-manager': withCacheManager, bentocache: withBentocache }[process.argv[2]];
const readers = {};
for (let request = await input(); request; request = await input()) {
  const [port, ttl, key] = request.split(' ');
  readers[port] ??= await connect(Number(port));
  console.log(await readers[port](key, ttl * 1000));
}
process.exit();
