// Tests ioredis with a cluster whose slots move and whose nodes fail. Arguments: a file, and the ports of the nodes.
// It increments keys of many slots until the file exists and every key was written. It repeats failed writes, and reads all keys
// at the end. It prints one line after its first write, and more at the end.
const fs = require('fs');
const Redis = require('ioredis');

const [, , stop, ...ports] = process.argv;
const KEYS = 200;
const FIRST_SLOT_OF_KILLED = 10922;
const nodes = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const client = new Redis.Cluster(nodes, {
  clusterRetryStrategy: () => 20,
  slotsRefreshTimeout: 5000,
  redisOptions: { commandTimeout: 2000 },
});
client.on('error', () => {});

async function main() {
  const deadline = Date.now() + 120000;
  const counts = Array.from({ length: KEYS }, () => 0);
  const errors = Array.from({ length: KEYS }, () => 0);
  let turn = 0;
  while (!fs.existsSync(stop) || turn <= KEYS) {
    if (Date.now() > deadline) throw new Error('timed out: the file does not exist');
    const key = turn % KEYS;
    try {
      await client.incr(`ioredis:${key}`);
      counts[key] += 1;
      if (turn === 0) console.log('writing');
      turn += 1;
    } catch {
      errors[key] += 1;
    }
  }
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
  console.log(`${turn} writes, ${errors.reduce((sum, count) => sum + count)} failed and were repeated`);
  console.log('all is well');
  client.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
