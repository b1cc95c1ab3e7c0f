// Uses ioredis or node-redis during planned operations. Arguments: the library, a file, and the ports of the servers or
// Sentinels. It sends all kinds of requests until the file exists, and then prints a report.
// maintenance.rs judges that, and explains the variables of the environment.
const { setTimeout: pause } = require('timers/promises');
const fs = require('fs');
const net = require('net');

const [, , name, stop, ...ports] = process.argv;
const nodes = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const mode = process.env.MODE;
const connections = Number(process.env.CONNECTIONS);
const protocol = process.env.LISTENS === 'true' ? 3 : 2;
// Each connection sends 20 requests in this time, in milliseconds.
const ROUND = 50;
const SCRIPT = "return redis.call('INCR', KEYS[1])";
const TIMEOUT = 30_000;

function ioredis() {
  const Redis = require('ioredis');
  const open = () => {
    if (mode === 'cluster') return new Redis.Cluster(nodes, { redisOptions: { protocol } });
    return new Redis({ protocol, ...(mode === 'sentinel' ? { sentinels: nodes, name: 'mymaster' } : nodes[0]) });
  };
  const all = async (batch) => {
    for (const [error] of await batch.exec()) if (error) throw error;
  };
  return {
    open: async () => open().on('error', () => {}),
    pipeline: (client, key) => all(client.pipeline(Array.from({ length: 12 }, () => ['incr', key]))),
    transaction: (client, key) => all(client.multi().incr(key).get(key)),
    script: (client, key) => client.eval(SCRIPT, 1, key),
    push: (client, key) => client.rpush(key, 'element'),
    pop: (client, key) => client.blpop(key, 1),
    subscribe: async (client, channel, listener) => {
      client.on('message', listener);
      await client.subscribe(channel);
    },
  };
}

function nodeRedis() {
  const { createClient, createCluster, createSentinel } = require('@redis/client');
  const open = () => {
    if (mode === 'cluster') return createCluster({ RESP: protocol, rootNodes: nodes.map((socket) => ({ socket })) });
    if (mode === 'sentinel') return createSentinel({ RESP: protocol, name: 'mymaster', sentinelRootNodes: nodes });
    return createClient({ RESP: protocol, socket: nodes[0] });
  };
  return {
    open: () => open().on('error', () => {}).connect(),
    // The library sends these together.
    pipeline: (client, key) => Promise.all(Array.from({ length: 12 }, () => client.incr(key))),
    transaction: (client, key) => client.multi().incr(key).get(key).exec(),
    script: (client, key) => client.eval(SCRIPT, { keys: [key], arguments: [] }),
    push: (client, key) => client.rPush(key, 'element'),
    pop: (client, key) => client.blPop(key, 1),
    subscribe: (client, channel, listener) => client.subscribe(channel, listener),
  };
}

const library = name === 'ioredis' ? ioredis() : nodeRedis();
// The successful calls: when each ended, how long it took, how long this process was idle meanwhile, and the
// number of its requests.
const calls = [];
const errors = {};
let lost = 0;

// Returns whether a call of the application has succeeded. It stands for this number of requests.
async function run(kind, requests, call) {
  const [began, idle] = [performance.now(), performance.nodeTiming.idleTime];
  try {
    await call();
  } catch (error) {
    const text = `${kind}: ${error}`.slice(0, 80);
    errors[text] = (errors[text] ?? 0) + 1;
    return false;
  }
  if (requests) calls.push({ at: Date.now(), took: performance.now() - began, idle: performance.nodeTiming.idleTime - idle, requests });
  return true;
}

const keyOf = (number) => `{${name}:${number}}`;

// For each worker, the times at which its key first went over a socket. This is noted below the library, which stays unchanged.
const connected = Array.from({ length: connections }, () => []);
const known = new WeakSet();
const { write } = net.Socket.prototype;
net.Socket.prototype.write = function (data, ...rest) {
  const found = !known.has(this) && String(data).match(`\\{${name}:(\\d+)\\}`);
  if (found) {
    known.add(this);
    connected[found[1]].push(Date.now());
  }
  return write.call(this, data, ...rest);
};

async function work(client, number) {
  const key = keyOf(number);
  let count = 0;
  for (let due = performance.now() + (ROUND * number) / connections; !fs.existsSync(stop); due += ROUND) {
    await pause(Math.max(0, due - performance.now()));
    count += await run('INCR', 1, () => client.incr(key));
    count += 12 * (await run('pipeline', 12, () => library.pipeline(client, key)));
    count += await run('MULTI', 4, () => library.transaction(client, key));
    count += await run('EVAL', 1, () => library.script(client, key));
    if (!(await run('RPUSH', 1, () => library.push(client, `${key}:queue`)))) continue;
    await run('BLPOP', 1, async () => {
      if (!(await library.pop(client, `${key}:queue`))) throw new Error('no element');
    });
  }
  // A library may repeat a write whose reply was lost.
  const value = Number(await client.get(key));
  lost += Math.max(0, count - value);
}

async function main() {
  const [subscriber, consumer, ...clients] = await Promise.all(Array.from({ length: connections + 2 }, library.open));
  await Promise.all(clients.map((client, number) => client.get(keyOf(number))));
  let [message, element] = [null, null];
  await library.subscribe(subscriber, name, (text) => (message = text));
  const consume = async () => {
    while (!element) (await run('waiting BLPOP', 0, async () => (element = await library.pop(consumer, name)))) || (await pause(ROUND));
  };
  consume();
  console.log('writing');
  await Promise.all(clients.map(work));
  const ended = performance.now();
  await library.push(clients[0], name);
  while (!(message && element) && performance.now() < ended + TIMEOUT) {
    await clients[0].publish(name, 'hello');
    await pause(ROUND);
  }
  if (!message) errors['the subscriber gets nothing'] = 1;
  if (!element) errors['the blocked client gets nothing'] = 1;
  const report = JSON.stringify({ calls, connected, errors, lost });
  process.stdout.write(`${report}\nall is well\n`, () => process.exit(0));
}

main();
