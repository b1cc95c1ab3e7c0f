// Runs the JavaScript code of docs/applications.md. it/compatibility/applications.rs explains the arguments and the variables.
const assert = require('node:assert');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

const [, , ...ports] = process.argv;
const { CODE, COUNTER, HOST, ONCE, STRATEGY } = process.env;
const addresses = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const connect = `connect${STRATEGY[0].toUpperCase()}${STRATEGY.slice(1)}`;
const names = STRATEGY === 'locks' ? 'locked' : 'retry, count';
const page = new Function('require', 'ONCE', `${CODE}\nreturn { ${connect}, ${names} };`)(require, ONCE);

async function noted(request) {
  try {
    return await request();
  } catch (error) {
    console.log(`${error}`);
    throw error;
  }
}

async function exclusiveWork() {
  fs.mkdirSync('inside');
  await sleep(2);
  fs.rmdirSync('inside');
}

async function step(client, number) {
  if (STRATEGY === 'locks') await page.locked(client, 'shared', exclusiveWork);
  else assert.strictEqual(await page.retry(() => noted(() => page.count(client, COUNTER, number))), number);
  console.log('done');
}

async function main() {
  const target = { production: [HOST, 'shop'], primary: [addresses[0]] }[STRATEGY] ?? [addresses];
  const client = await page[connect](...target);
  for (let number = 1; number < 20_000; number++) {
    await step(client, number);
    await sleep(20);
  }
  process.exit(0);
}

// Node.js prints an error that nothing catches, and exits with 1.
main();
