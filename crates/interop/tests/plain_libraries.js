// Runs jobs of a Node.js library, with its ordinary settings for one server.
// Usage: plain_libraries.js LIBRARY PRODUCER_PORT WORKER_PORT [JOBS]

const assert = require("node:assert");
const { once } = require("node:events");
const http = require("node:http");

const [library, ...numbers] = process.argv.slice(2);
const [producer, worker, jobs = 20] = numbers.map(Number);
const all = Array.from({ length: jobs }, (_, number) => number);
const at = (port) => ({ host: "127.0.0.1", port });

async function bullmq() {
  const { Queue, QueueEvents, Worker } = require("bullmq");
  const queue = new Queue("squares", { connection: at(producer) });
  const events = new QueueEvents("squares", { connection: at(producer), lastEventId: "0" });
  const squarer = new Worker("squares", async (job) => job.data.number ** 2, { connection: at(worker), concurrency: 2 });
  await Promise.all([events.waitUntilReady(), squarer.waitUntilReady()]);
  const added = await Promise.all(all.map((number) => queue.add("square", { number }, { delay: number % 2 })));
  const results = await Promise.all(added.map((job) => job.waitUntilFinished(events)));
  assert.deepStrictEqual(results, all.map((number) => number ** 2));
  assert.strictEqual((await queue.getWorkers()).length, 1);
}

async function rateLimiter() {
  const Redis = require("ioredis");
  const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
  const limiter = (port) => new RateLimiterRedis({ storeClient: new Redis(at(port)), points: 3, duration: 3600 });
  const limiters = [limiter(producer), limiter(worker)];
  const tries = all.flatMap((user) => [0, 1, 0, 1, 0].map((which) => limiters[which].consume(`user${user}`)));
  const refused = (await Promise.allSettled(tries)).filter((outcome) => outcome.status === "rejected");
  assert(refused.every((outcome) => outcome.reason instanceof RateLimiterRes));
  assert.strictEqual(refused.length, 2 * jobs);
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
  const heard = [];
  const done = new Promise((resolve) => client.on("news", (number) => heard.push(number) === jobs && resolve()));
  all.forEach((number) => near.emit("news", number));
  await done;
  assert.deepStrictEqual(heard, all);
  // The adapter waits for as many servers as PUBSUB NUMSUB counts.
  assert.strictEqual((await near.fetchSockets()).length, 1);
}

setTimeout(() => assert.fail("the jobs take too long"), 50000);
({ bullmq, "rate-limiter-flexible": rateLimiter, "socket.io": socketIo })[library]().then(() => process.exit());
