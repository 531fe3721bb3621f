// Follows the JavaScript block of the caching guide, and checks it. The last argument is `single` or `cluster`.
const assert = require('node:assert/strict');
const Redis = require('ioredis');

async function check(kind) {
  const url = process.env.CACHE_URL;
  const keyPrefix = `${kind}:`;
  // Without redirections, a request to the wrong node fails.
  const cache = kind === 'cluster' ? new Redis.Cluster([url], { keyPrefix, maxRedirections: 0 }) : new Redis(url, { keyPrefix });
  const tags = [keyPrefix];

  let loads = 0;
  const load = async () => `load ${++loads}`;
  const values = await Promise.all([1, 2, 3].map(() => fetchTagged(cache, 'shared', load, tags)));
  assert.deepEqual(values, ['load 1', 'load 1', 'load 1']);
  assert.equal(await cache.get('shared'), 'load 1');

  for (let number = 0; number < 10; number++) {
    const broken = () => Promise.reject(new Error('the database is down'));
    await assert.rejects(fetchTagged(cache, `key:${number}`, broken, tags), /is down/);
    await fetchTagged(cache, `key:${number}`, load, tags);
  }
  assert.equal(await purgeTag(cache, tags[0]), 11);

  await fetchTagged(cache, 'revoked', () => purgeTag(cache, tags[0]), tags);
  assert.equal(await cache.get('revoked'), null);
  cache.disconnect();
  console.log('ok');
}

check(process.argv.at(-1));
