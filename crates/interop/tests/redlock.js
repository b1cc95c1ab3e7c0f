// Clients of npm's redlock compete for a lock.
// Arguments: the port of the server that counts, the number of critical sections, and the ports of the lock servers.

const Redis = require('ioredis');
const Redlock = require('redlock').default;

const [witnessPort, sections, ...nodes] = process.argv.slice(2).map(Number);
const CONTENDERS = 2;

// The library releases the locks of a failed attempt only if it was the last one. Otherwise, these locks on a minority of the
// servers block its own retries until their TTL ends. So here, each attempt is the last one.
async function acquire(locks) {
  for (;;) {
    try {
      return await locks.acquire(['shared'], 10000);
    } catch (error) {
      if (error.name !== 'ExecutionError') throw error;
      await new Promise((resolve) => setTimeout(resolve, 1 + 3 * Math.random()));
    }
  }
}

async function contend(locks, witness) {
  for (let done = 0; done < sections / CONTENDERS; done++) {
    const lock = await acquire(locks);
    if ((await witness.incr('inside')) !== 1) await witness.incr('overlaps');
    await witness.incr('sections');
    await witness.decr('inside');
    await lock.release();
  }
}

async function main() {
  const witness = new Redis(witnessPort);
  const clients = nodes.map((port) => new Redis(port));
  const locks = new Redlock(clients, { retryCount: 0 });
  locks.on('error', () => {}); // failed votes, which the client repeats
  await Promise.all(Array.from({ length: CONTENDERS }, () => contend(locks, witness)));
  for (const client of [witness, ...clients]) client.disconnect();
}

// Node.js prints an error that nothing catches, and exits with 1.
main();
