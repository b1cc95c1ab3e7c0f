// Tests ioredis while servers fail and slots move. The arguments and the output are those of failover_redis_py.py.
const fs = require('fs');
const Redis = require('ioredis');

const [, , mode, stop, ...ports] = process.argv;
const isCluster = mode === 'cluster';
const KEYS = isCluster ? 200 : 1;
const FIRST_SLOT_OF_KILLED = 10922;
const nodes = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const soon = () => 20;
const client = isCluster
  ? new Redis.Cluster(nodes, { clusterRetryStrategy: soon, slotsRefreshTimeout: 5000, redisOptions: { commandTimeout: 2000 } })
  : new Redis({ sentinels: nodes, name: 'mymaster', sentinelRetryStrategy: soon, retryStrategy: soon, commandTimeout: 2000 });
client.on('error', () => {});
const counts = Array.from({ length: KEYS }, () => 0);
const errors = Array.from({ length: KEYS }, () => 0);

async function checkCluster() {
  // ioredis silently repeats the one write whose reply the killed primary never sent.
  let repeated = 0;
  for (let key = 0; key < KEYS; key += 1) {
    const value = Number(await client.get(`ioredis:${key}`));
    // The server may have executed failed writes, too.
    const excess = Math.max(0, value - counts[key] - errors[key]);
    const hadKilledPrimary = (await client.cluster('KEYSLOT', `ioredis:${key}`)) >= FIRST_SLOT_OF_KILLED;
    repeated += excess;
    if (value < counts[key] || repeated > 1 || (excess > 0 && !hadKilledPrimary)) {
      throw new Error(`key ${key} holds ${value} of ${counts[key]} writes, ${errors[key]} failed`);
    }
  }
}

async function main() {
  const deadline = Date.now() + (isCluster ? 120000 : 60000);
  let turn = 0;
  let last = 0;
  while (!fs.existsSync(stop) || turn <= KEYS) {
    if (Date.now() > deadline) throw new Error('timed out: the file does not exist');
    const key = turn % KEYS;
    try {
      last = await client.incr(`ioredis:${key}`);
      counts[key] += 1;
      if (turn === 0) console.log('writing');
      turn += 1;
    } catch (error) {
      errors[key] += 1;
      // The server is a replica now. When the library reconnects, it asks the Sentinels again.
      if (!isCluster && /READONLY/.test(error.message)) client.disconnect(true);
    }
  }
  if (isCluster) await checkCluster();
  else if (last <= 10) throw new Error(`only ${last} writes`);
  console.log(`${turn} writes, ${errors.reduce((sum, count) => sum + count)} failed and were repeated`);
  console.log('all is well');
  client.disconnect();
}

// Node.js prints an error that nothing catches, and exits with 1.
main();
