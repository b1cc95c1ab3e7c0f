// Passes the messages of a server to the parsers of node-redis and ioredis. The argument is a file with their bytes.
const assert = require('node:assert/strict');
const fs = require('node:fs');

const { Decoder } = require('@redis/client/dist/lib/RESP/decoder');
const Manager = require('@redis/client/dist/lib/client/enterprise-maintenance-manager').default;
const { parseMaintenanceNotification } = require('ioredis/built/maintNotifications');

const pushes = [];
const refuse = (reply) => assert.fail(`this is no message: ${reply}`);
const decoder = new Decoder({
  getTypeMapping: () => ({}),
  onReply: refuse,
  onErrorReply: refuse,
  onPush: (push) => pushes.push(push),
});
decoder.write(fs.readFileSync(process.argv[2]));
const names = pushes.map((push) => String(push[0]));
const all = ['FAILED_OVER', 'FAILING_OVER', 'MIGRATED', 'MIGRATING', 'MOVING', 'SMIGRATED', 'SMIGRATING'];
assert.deepEqual([...new Set(names)].sort(), all);

async function main() {
  // node-redis: a client that has only the parts that the manager uses.
  const socket = { host: '127.0.0.1', port: 1 };
  const options = { socket, maintEndpointType: 'internal-ip' };
  let [handle, moved, updates, connected] = [null, null, 0, 0];
  const nothing = () => {};
  const other = { on: nothing, connect: async () => (connected += 1), destroy: nothing };
  const shared = { _maintenanceUpdate: () => (updates += 1), _ejectSocket: nothing, _insertSocket: nothing };
  const client = { ...shared, _pause: nothing, _unpause: nothing, duplicate: () => ({ ...shared, ...other }) };
  client._handleSmigrated = (event) => (moved = event);
  const queue = { addPushHandler: (handler) => (handle = handler), waitForInflightCommandsToComplete: async () => {} };
  new Manager(queue, client, options);
  for (const push of pushes) assert.equal(handle(push), true, String(push[0]));
  await new Promise(setImmediate);
  assert(updates > 0 && connected > 0, 'the client does nothing');
  assert(options.socket.port > 1, 'MOVING names no port');
  assert.deepEqual(moved.entries.map((entry) => entry.destinations.map(({ slots }) => slots)), [[[[1000, 1999]]]]);

  // ioredis knows only the messages about a whole server.
  const parsed = pushes.map((push) => parseMaintenanceNotification(push)).filter((notification) => notification);
  assert.deepEqual([...new Set(parsed.map(({ type }) => type))].sort(), all.filter((name) => !name.startsWith('S')));
  assert.equal(parsed.find(({ type }) => type === 'MOVING').endpoint.host, '127.0.0.2');
  assert(parsed.filter(({ type }) => type === 'FAILING_OVER').every(({ shardIds }) => shardIds.length === 1));
  console.log('all is well');
}

main();
