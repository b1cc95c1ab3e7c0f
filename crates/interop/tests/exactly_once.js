// Runs counters and job queues with ioredis or node-redis in their default settings. it/production/exactly_once.rs explains the orders.
const assert = require('node:assert');
const fs = require('node:fs');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');

const ADD = "redis.call('RPUSH', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[1])";
const PAUSE = 20;
const PATIENCE = 60_000;
const ca = fs.readFileSync(process.env.CA);
const password = process.env.PASSWORD;
const proxyPort = Number(process.env.PROXY_PORT);
let longestPause = 0;
let findings = [];
const note = (kind, text) => findings.push({ kind, text });

async function ioredis(host) {
  const Redis = require('ioredis');
  const way = proxyPort ? { port: proxyPort } : { tls: { ca } };
  const client = new Redis({ host, password, ...way }).on('error', (error) => note('error', `${host}: ${error}`));
  client.defineCommand('add', { numberOfKeys: 2, lua: ADD });
  const batch = async (commands, counter, queue, job) => {
    const replies = await commands.rpush(queue, job).incr(counter).exec();
    for (const [error] of replies) if (error) throw error;
    return replies[1][1];
  };
  return {
    call: (...words) => client.call(...words),
    script: (...words) => client.add(...words),
    multi: (...words) => batch(client.multi(), ...words),
    pipeline: (...words) => batch(client.pipeline(), ...words),
    listen: (channel, hear) => client.on('message', (_, text) => hear(text)).subscribe(channel),
    close: () => client.disconnect(),
  };
}

async function nodeRedis(host) {
  const { createClient } = require('@redis/client');
  const client = createClient({ password, socket: proxyPort ? { host, port: proxyPort } : { host, tls: true, ca } });
  await client.on('error', (error) => note('error', `${host}: ${error}`)).connect();
  const digest = await client.scriptLoad(ADD);
  const batch = (counter, queue, job) => client.multi().rPush(queue, job).incr(counter);
  return {
    call: (...words) => client.sendCommand(words),
    script: (counter, queue, job) => client.evalSha(digest, { keys: [counter, queue], arguments: [job] }),
    multi: async (...words) => (await batch(...words).exec())[1],
    pipeline: async (...words) => (await batch(...words).execAsPipeline())[1],
    listen: (channel, hear) => client.subscribe(channel, hear),
    close: () => client.destroy(),
  };
}

const connect = process.argv[2] === 'ioredis' ? ioredis : nodeRedis;

// A producer, a consumer and a subscriber. They keep their connections from one fault to the next.
class Pair {
  async begin({ host, counter, queues }) {
    if (host !== this.host) {
      this.producer?.close();
      this.consumer?.close();
      this.subscriber?.close();
      this.channel = counter;
      this.subscriber = await connect(host);
      await this.subscriber.listen(this.channel, (text) => this.hear(text));
      this.producer = await connect(host);
      this.consumer = await connect(host);
      this.ids = await this.clientIds();
    }
    Object.assign(this, { host, counter, queues, pushed: [], popped: new Set(), heard: new Set(), times: {}, goesOn: true });
    this.work = Promise.all([this.produce(), this.consume()]);
  }

  noteProgress(kind) {
    const now = performance.now();
    longestPause = Math.max(longestPause, (now - (this.times[kind] ?? now)) / 1000);
    this.times[kind] = now;
  }

  hear(text) {
    if (this.heard.has(text)) note('duplicate', `message ${text}`);
    this.heard.add(text);
    this.noteProgress('message');
  }

  clientIds() {
    return Promise.all([this.producer.call('CLIENT', 'ID'), this.consumer.call('CLIENT', 'ID')]);
  }

  async add(job) {
    const way = [null, 'script', 'multi', 'pipeline'][job % 4];
    if (way) return this.producer[way](this.counter, this.queues[0], `${job}`);
    await this.producer.call('RPUSH', this.queues[0], `${job}`);
    return this.producer.call('INCR', this.counter);
  }

  async produce() {
    for (let job = 1, expected = 1; this.goesOn; job++) {
      try {
        const count = await this.add(job);
        this.pushed.push(`${job}`);
        if (expected && count !== expected) {
          note(count > expected ? 'duplicate' : 'lost', `${this.counter} is ${count} instead of ${expected}`);
        }
        expected = count + 1;
        await this.producer.call('PUBLISH', this.channel, `${this.counter} ${job}`);
      } catch (error) {
        note('error', `job ${job} at ${this.host}: ${error}`);
        expected = null;
      }
      await sleep(PAUSE);
    }
    await this.producer.call('RPUSH', this.queues[0], 'end');
  }

  async consume() {
    while (!this.popped.has('end')) {
      try {
        const reply = await this.consumer.call('BLPOP', ...this.queues, '0');
        if (this.popped.has(reply[1])) note('duplicate', `job ${reply[1]} of ${this.queues[0]}`);
        this.popped.add(reply[1]);
        this.noteProgress('job');
      } catch (error) {
        note('error', `BLPOP at ${this.host}: ${error}`);
        await sleep(PAUSE);
      }
    }
  }

  async progress() {
    const goal = this.pushed.length + 4;
    const heard = this.heard.size + 4;
    while (this.pushed.length < goal || this.heard.size < heard) await sleep(PAUSE);
  }

  async end() {
    this.goesOn = false;
    await this.work;
    for (const job of this.pushed) if (!this.popped.has(job)) note('lost', `job ${job} of ${this.queues[0]}`);
    const ids = await this.clientIds();
    for (const id of ids) if (!this.ids.includes(id)) note('closed', `a connection to ${this.host}`);
    this.ids = ids;
  }
}

async function main() {
  const pairs = [];
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    const deadline = setTimeout(() => assert.fail(`the clients stand still at ${line}: ${JSON.stringify(findings)}`), PATIENCE);
    if (Array.isArray(order)) {
      findings = [];
      longestPause = 0;
      await Promise.all(order.map((plan, index) => (pairs[index] ??= new Pair()).begin(plan)));
    } else {
      await Promise.all(pairs.map((pair) => pair[order]()));
    }
    clearTimeout(deadline);
    console.log(JSON.stringify({ jobs: pairs.reduce((sum, pair) => sum + pair.pushed.length, 0), findings, pause: longestPause }));
  }
  process.exit(0);
}

main();
