// The cluster clients of node-redis and ioredis: node.js CLIENT HOST:PORT PROTOCOL MODE NODES.
//
// CLIENT is "redis" or "ioredis". Mode "all" tests the usual operations, on keys in every slot of a cluster with this
// number of nodes. Mode "load" reads and writes until standard input ends, then checks every key. No error may reach
// the caller, and the script does not retry. sentinel.rs describes the mode "sentinel", and frozen_host.rs the mode "frozen".
"use strict";

const assert = require("node:assert");

const SLOTS = 16384;
const BATCH = 512;

// CRC-16/XMODEM, which determines the slot of a key.
function slotOf(key) {
    let crc = 0;
    for (const byte of Buffer.from(key)) {
        crc ^= byte << 8;
        for (let bit = 0; bit < 8; bit += 1) {
            crc = crc & 0x8000 ? ((crc << 1) ^ 0x1021) & 0xffff : (crc << 1) & 0xffff;
        }
    }
    return crc % SLOTS;
}

function oneKeyPerSlot() {
    const found = new Map();
    for (let number = 0; found.size < SLOTS; number += 1) {
        const key = `k${number}`;
        if (!found.has(slotOf(key))) {
            found.set(slotOf(key), key);
        }
    }
    return [...found.values()];
}

// The differences between the two clients.
async function nodeRedis(host, port, protocol) {
    const { createCluster } = require("redis");
    const client = createCluster({ rootNodes: [{ url: `redis://${host}:${port}` }], defaults: { RESP: protocol } });
    // An event, not an error at a caller: it also reports that a node has left, before the client asks another one.
    client.on("error", (error) => console.error("event:", error.message));
    await client.connect();
    const each = (call) => Promise.all(client.masters.map(async (node) => call(await client.nodeClient(node))));
    return {
        get: (key) => client.get(key),
        set: (key, value) => client.set(key, value),
        multi: () => client.multi().set("{t}1", "1").incr("{t}1").get("{t}1").exec(),
        sizes: () => each((node) => node.dbSize()),
        flush: () => each((node) => node.flushAll()),
        scan: async () => {
            const keys = [];
            await each(async (node) => {
                for await (const some of node.scanIterator({ MATCH: "k*", COUNT: 1000 })) {
                    keys.push(...[some].flat());
                }
            });
            return keys;
        },
        close: () => (client.close ? client.close() : client.quit()),
    };
}

async function ioredis(host, port, protocol) {
    const { Cluster } = require("ioredis");
    const client = new Cluster([{ host, port }], { redisOptions: { protocol } });
    const each = (call) => Promise.all(client.nodes("master").map(call));
    await client.cluster("INFO");
    return {
        get: (key) => client.get(key),
        set: (key, value) => client.set(key, value),
        multi: async () => {
            const replies = await client.multi().set("{t}1", "1").incr("{t}1").get("{t}1").exec();
            return replies.map(([error, reply]) => {
                assert.equal(error, null);
                return reply;
            });
        },
        sizes: () => each((node) => node.dbsize()),
        flush: () => each((node) => node.flushall()),
        scan: async () => {
            const keys = [];
            await each(async (node) => {
                for await (const some of node.scanStream({ match: "k*", count: 1000 })) {
                    keys.push(...some);
                }
            });
            return keys;
        },
        close: () => client.quit(),
    };
}

async function fill(client, keys) {
    for (let start = 0; start < keys.length; start += BATCH) {
        const batch = keys.slice(start, start + BATCH);
        const replies = await Promise.all(batch.map((key) => client.set(key, `v${key}`)));
        assert(replies.every((reply) => reply === "OK"));
    }
}

async function check(client, keys) {
    for (let start = 0; start < keys.length; start += BATCH) {
        const batch = keys.slice(start, start + BATCH);
        const replies = await Promise.all(batch.map((key) => client.get(key)));
        assert.deepEqual(replies, batch.map((key) => `v${key}`));
    }
}

async function everything(client, nodes) {
    const keys = oneKeyPerSlot();
    await client.flush();
    await fill(client, keys);
    await check(client, keys);
    for (let index = 0; index < keys.length; index += 50) {
        assert.equal(await client.get(keys[index]), `v${keys[index]}`);
    }
    const sizes = await client.sizes();
    assert.equal(sizes.length, nodes);
    assert.equal(sizes.reduce((sum, size) => sum + size, 0), SLOTS);
    const seen = new Set(await client.scan());
    assert.equal(seen.size, SLOTS);
    assert.deepEqual(await client.multi(), ["OK", 2, "2"]);
    await client.flush();
    assert((await client.sizes()).every((size) => size === 0));
}

async function load(client) {
    const keys = oneKeyPerSlot();
    await fill(client, keys);
    console.log("filled");
    let ended = false;
    process.stdin.resume();
    process.stdin.on("end", () => {
        ended = true;
    });
    let number = 0;
    let rounds = 0;
    while (!ended) {
        rounds += 1;
        for (let count = 0; count < 200; count += 1) {
            number = (number + 7919) % SLOTS;
            assert.equal(await client.get(keys[number]), `v${keys[number]}`);
            assert.equal(await client.set(keys[number], `v${keys[number]}`), "OK");
        }
        const start = number % (SLOTS - BATCH);
        await check(client, keys.slice(start, start + BATCH));
        await fill(client, keys.slice(start, start + BATCH));
    }
    await check(client, keys);
    console.log("rounds", rounds);
}

function throughSentinel(sentinels) {
    const Redis = require("ioredis");
    return new Redis({ sentinels, name: "mymaster", password: "secret", sentinelPassword: "secret" });
}

function ioredisWithTimeouts(ports) {
    const { Cluster } = require("ioredis");
    return new Cluster(ports, { slotsRefreshInterval: 1000, redisOptions: { socketTimeout: 1000, connectTimeout: 1000 } });
}

// No setting makes node-redis give up a silent connection that is in use, because each request restarts its socketTimeout.
// Its timeout for commands ends when they are sent. So this has a timer of its own, and replaces the client after a failure.
function nodeRedisWithTimeouts(ports) {
    const options = {
        rootNodes: ports.map((socket) => ({ socket })),
        defaults: { pingInterval: 500, socket: { socketTimeout: 1000, connectTimeout: 1000 } },
    };
    const connect = () => require("redis").createCluster(options).on("error", (error) => console.error("event:", error.message)).connect();
    let current;
    const call = async (command) => {
        const used = (current ??= connect());
        let client;
        let timer;
        try {
            client = await used;
            const timeout = new Promise((_, reject) => {
                timer = setTimeout(() => reject(new Error("no reply")), 1000);
            });
            return await Promise.race([command(client), timeout]);
        } catch (error) {
            if (current === used) {
                current = undefined;
                client?.destroy();
            }
            throw error;
        } finally {
            clearTimeout(timer);
        }
    };
    return {
        get: (key) => call((client) => client.get(key)),
        set: (key, value) => call((client) => client.set(key, value)),
    };
}

// Uses some keys. After the end of standard input, it tries that again until it succeeds.
async function recover(name, client) {
    const keys = Array.from({ length: 20 }, (_, number) => `k${number}`);
    const exchange = () => fill(client, keys).then(() => check(client, keys));
    await exchange();
    console.log("filled");
    await new Promise((resolve) => process.stdin.on("end", resolve).resume());
    // Like the requests of an application, an attempt does not wait for the one before.
    await new Promise((resolve) => setInterval(() => exchange().then(resolve, (error) => console.error(error.message)), 100));
    console.log(`${name}: ok`);
    process.exit(0);
}

async function main() {
    const [name, addresses, protocol, mode, nodes] = process.argv.slice(2);
    const ports = addresses.split(",").map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
    if (mode === "sentinel") {
        return recover(name, throughSentinel(ports));
    }
    if (mode === "frozen") {
        return recover(name, name === "ioredis" ? ioredisWithTimeouts(ports) : nodeRedisWithTimeouts(ports));
    }
    const [{ host, port }] = ports;
    const connect = name === "ioredis" ? ioredis : nodeRedis;
    const client = await connect(host, port, Number(protocol));
    await (mode === "load" ? load(client) : everything(client, Number(nodes)));
    await client.close();
    console.log(`${name}: ok`, require(`${name}/package.json`).version, `RESP${protocol}`);
}

main().catch((error) => {
    console.error(error);
    process.exit(1);
});
