// Runs the JavaScript code of docs/applications.md. it/applications.rs explains the arguments and the variables.
const assert = require('node:assert');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

const [, , stop, ...ports] = process.argv;
const { CODE, COUNTER, HOST, INSIDE, LOG, ONCE, STRATEGY } = process.env;
const addresses = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const connect = `connect${STRATEGY[0].toUpperCase()}${STRATEGY.slice(1)}`;
const names = STRATEGY === 'locks' ? 'locked' : 'retry, count';
const note = (line) => fs.appendFileSync(LOG, `${line}\n`);
// The test reads standard error only at the end, so warnings would fill the pipe.
const page = new Function('require', 'console', 'ONCE', `${CODE}\nreturn { ${connect}, ${names} };`)(require, { warn: note }, ONCE);

async function noted(request) {
  try {
    return await request();
  } catch (error) {
    note(error);
    throw error;
  }
}

async function exclusiveWork() {
  fs.mkdirSync(INSIDE);
  await sleep(2);
  fs.rmdirSync(INSIDE);
}

async function step(client, number) {
  if (STRATEGY === 'locks') await page.locked(client, 'shared', exclusiveWork);
  else assert.strictEqual(await page.retry(() => noted(() => page.count(client, COUNTER, number))), number);
  note('done');
}

async function main() {
  const target = { production: [HOST, 'shop'], primary: [addresses[0]] }[STRATEGY] ?? [addresses];
  const client = await page[connect](...target);
  await step(client, 1);
  console.log('writing');
  for (let number = 2; number < 20_000 && !fs.existsSync(stop); number++) {
    await step(client, number);
    await sleep(20);
  }
  process.stdout.write('all is well\n', () => process.exit(0));
}

// Also a rejection that nothing handles arrives here.
process.on('uncaughtException', (error) => {
  note(`FATAL ${error.stack}`);
  console.error(error);
  process.exit(1);
});
main();
