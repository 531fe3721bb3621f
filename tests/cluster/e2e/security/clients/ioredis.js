// Writes and reads keys over TLS. usage: ioredis.js HOST PORT FOLDER node|cluster certificate|anonymous
const assert = require('assert');
const fs = require('fs');
const Redis = require('ioredis');

const [host, port, folder, kind, identity] = process.argv.slice(2);
const read = (name) => fs.readFileSync(`${folder}/${name}`);
const tls = { ca: read('ca'), checkServerIdentity: () => undefined };
if (identity === 'certificate') Object.assign(tls, { cert: read('cert'), key: read('key') });
const client = kind === 'cluster'
  ? new Redis.Cluster([{ host, port }], { redisOptions: { tls } })
  : new Redis({ host, port, tls });

(async () => {
  for (let number = 0; number < 30; number++) {
    await client.set(`key:${number}`, 'node');
    assert.equal(await client.get(`key:${number}`), 'node');
  }
  process.exit(0);
})();
