// Runs jobs with BullMQ in its default settings, through a proxy. it/production/exactly_once.rs explains the orders.
const assert = require('node:assert');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');

const PAUSE = 50;
const PATIENCE = 60_000;
const connection = { host: '127.0.0.1', port: Number(process.env.PROXY_PORT), password: process.env.PASSWORD };
const runs = new Map();
let added = 0;
let round = { findings: [] };
const note = (kind, text) => round.findings.push({ kind, text });
const noteError = (error) => note('error', `${error}`);

async function run(job) {
  const now = performance.now();
  round.pause = Math.max(round.pause, (now - (round.ranAt ?? now)) / 1000);
  round.ranAt = now;
  runs.set(job.data.number, (runs.get(job.data.number) ?? 0) + 1);
}

async function produce(queue) {
  while (round.goesOn) {
    await queue.add('job', { number: added }).then(() => added++, noteError);
    await sleep(PAUSE);
  }
}

async function awaitJob(number) {
  while (!runs.has(number)) await sleep(PAUSE);
}

async function end() {
  round.goesOn = false;
  await round.producer;
  await awaitJob(added - 1);
  for (let number = round.first; number < added; number++) {
    if (runs.get(number) !== 1) note(runs.has(number) ? 'duplicate' : 'lost', `job ${number}`);
  }
}

async function main() {
  const queue = new Queue('{jobs}', { connection }).on('error', noteError);
  new Worker('{jobs}', run, { connection }).on('error', noteError);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    const deadline = setTimeout(() => assert.fail(`the jobs stand still at ${line}: ${JSON.stringify(round.findings)}`), PATIENCE);
    if (order === 'progress') {
      await awaitJob(added + 4);
    } else if (order === 'end') {
      await end();
    } else {
      round = { first: added, findings: [], pause: 0, goesOn: true };
      round.producer = produce(queue);
    }
    clearTimeout(deadline);
    console.log(JSON.stringify({ jobs: added - round.first, findings: round.findings, pause: round.pause }));
  }
  process.exit(0);
}

main();
