// Uses a server through node-redis 4, which keeps cursors in doubles and reads some replies by position.
// Usage: node node_redis_4.js PORT

const assert = require("node:assert/strict");
const { createClient } = require("redis");

async function count(iterator, most) {
  const seen = new Set();
  let steps = 0;
  for await (const item of iterator) {
    seen.add(JSON.stringify(item));
    assert(++steps <= 2 * most, "the scan does not end");
  }
  return seen.size;
}

async function main() {
  const client = createClient({ socket: { host: "127.0.0.1", port: Number(process.argv[2]) } });
  await client.connect();
  const names = Array.from({ length: 20000 }, (_, number) => `name:${number}`);
  await client.mSet(names.flatMap((name) => [name, "1", `{tag}${name}`, "1"]));
  await client.sAdd("set", names);
  await client.hSet("hash", names.map((name) => [name, "1"]));
  await client.zAdd("zset", names.map((value, score) => ({ value, score })));
  assert.equal(await count(client.scanIterator({ COUNT: 100 }), 40003), 40003);
  for (const [scan, key] of [["sScanIterator", "set"], ["hScanIterator", "hash"], ["zScanIterator", "zset"]]) {
    assert.equal(await count(client[scan](key, { COUNT: 100 }), 20000), 20000, scan);
  }

  assert.deepEqual(await client.multi().incr("counter").get("counter").exec(), [1, "1"]);
  assert.equal(await client.eval("return redis.call('GET', KEYS[1])", { keys: ["counter"] }), "1");
  await client.xAdd("stream", "1-1", { name: "value" });
  await client.xGroupCreate("stream", "readers", "0");
  await client.xReadGroup("readers", "alice", { key: "stream", id: ">" });
  assert.equal((await client.xInfoStream("stream")).firstEntry.id, "1-1");
  assert.equal((await client.xInfoGroups("stream"))[0].pending, 1);
  assert.equal((await client.clientInfo()).db, 0);

  const listener = client.duplicate();
  await listener.connect();
  let hear;
  const heard = new Promise((resolve) => { hear = resolve; });
  await listener.subscribe("news", hear);
  await client.publish("news", "hello");
  assert.equal(await heard, "hello");
  await Promise.all([listener.quit(), client.quit()]);
  console.log("all is well");
}

// Node.js prints an error that nothing catches, and exits with 1.
main();
