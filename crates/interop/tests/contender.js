// Keeps asking for a majority lock as a new holder, and never releases it. See `it/redlock/node.rs`.
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');
const { default: Redlock } = require('redlock');

async function main() {
  const servers = process.argv.slice(2).map((port) => new Redis(Number(port), '127.0.0.1').on('error', () => {}));
  const locks = new Redlock(servers, { retryCount: 0 }).on('error', () => {});
  for (;;) {
    console.log(await locks.acquire(['job'], 600_000).then(() => 'held', () => 'refused'));
    await sleep(100);
  }
}

main();
