// Runs jobs of a Node.js library, with its ordinary settings for one server.
// The arguments and the environment are those of plain_libraries.py.

const assert = require("node:assert");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const { setTimeout: pause } = require("node:timers/promises");

const [library, count, stop, ...ports] = process.argv.slice(2);
const jobs = Number(count);
const [producer, worker] = ports.map(Number);
const expectsFaults = Boolean(process.env.EXPECTS_FAULTS);
const at = (port) => ({ host: "127.0.0.1", port });

// Calls `round` with the numbers of each round's jobs, and prints the time that it took.
async function rounds(round) {
  for (let first = 0; first === 0 || !fs.existsSync(stop); first += jobs) {
    // BullMQ takes a job from a worker that has lost a reply only after a minute.
    const limit = setTimeout(() => assert.fail("the jobs take too long"), expectsFaults ? 100_000 : 50_000);
    const began = performance.now();
    await round(Array.from({ length: jobs }, (_, number) => first + number));
    console.log("round", (performance.now() - began) / 1000);
    clearTimeout(limit);
  }
}

async function bullmq() {
  const { Queue, QueueEvents, Worker } = require("bullmq");
  const queue = new Queue("squares", { connection: at(producer) });
  const events = new QueueEvents("squares", { connection: at(producer), lastEventId: "0" });
  const squarer = new Worker("squares", async (job) => job.data.number ** 2, { connection: at(worker), concurrency: 2 });
  for (const part of expectsFaults ? [queue, events, squarer] : []) part.on("error", (error) => console.error(error.message));
  await Promise.all([events.waitUntilReady(), squarer.waitUntilReady()]);
  await rounds(async (all) => {
    const added = await Promise.all(all.map((number) => queue.add("square", { number }, { delay: number % 2 })));
    const results = await Promise.all(added.map((job) => job.waitUntilFinished(events)));
    assert.deepStrictEqual(results, all.map((number) => number ** 2));
  });
  assert(expectsFaults || (await queue.getWorkers()).length === 1);
}

async function rateLimiter() {
  const Redis = require("ioredis");
  const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
  const limiter = (port) => new RateLimiterRedis({ storeClient: new Redis(at(port)), points: 3, duration: 3600 });
  const limiters = [limiter(producer), limiter(worker)];
  await rounds(async (all) => {
    const tries = all.flatMap((user) => [0, 1, 0, 1, 0].map((which) => limiters[which].consume(`user${user}`)));
    const refused = (await Promise.allSettled(tries)).filter((outcome) => outcome.status === "rejected");
    assert.deepStrictEqual(refused.filter((outcome) => !(outcome.reason instanceof RateLimiterRes)), []);
    // ioredis sends a command again whose connection has broken, so a try may count twice.
    assert(expectsFaults ? refused.length >= 2 * jobs : refused.length === 2 * jobs, `${refused.length} refused`);
  });
}

async function socketIo() {
  const Redis = require("ioredis");
  const { Server } = require("socket.io");
  const { createAdapter } = require("@socket.io/redis-adapter");
  const { io } = require("socket.io-client");
  const start = async (port) => {
    const [publisher, subscriber, web] = [new Redis(at(port)), new Redis(at(port)), http.createServer()];
    const server = new Server(web, { adapter: createAdapter(publisher, subscriber, { requestsTimeout: 50000 }) });
    await Promise.all([subscriber.ping(), once(web.listen(0, "127.0.0.1"), "listening")]);
    return [server, web.address().port];
  };
  const [[near], [, far]] = await Promise.all([start(producer), start(worker)]);
  const client = io(`ws://127.0.0.1:${far}`, { transports: ["websocket"] });
  await once(client, "connect");
  let heard = [];
  client.on("news", (number) => heard.push(number));
  await rounds(async (all) => {
    heard = [];
    const missing = () => all.filter((number) => !heard.includes(number));
    for (let turn = 0; missing().length; turn++) {
      // A failover can lose messages, so their sender repeats them after a second.
      if (turn === 0 || (expectsFaults && turn % 100 === 0)) missing().forEach((number) => near.emit("news", number));
      await pause(10);
    }
    if (!expectsFaults) assert.deepStrictEqual(heard, all);
  });
  // The adapter waits for as many servers as PUBSUB NUMSUB counts.
  assert.strictEqual((await near.fetchSockets()).length, 1);
}

({ bullmq, "rate-limiter-flexible": rateLimiter, "socket.io": socketIo })[library]().then(() => process.exit());
