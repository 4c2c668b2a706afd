// ioredis' Cluster through a failover. Argument: the port of one node.
const assert = require("assert");
const { once } = require("events");
const { Cluster } = require("ioredis");

const port = Number(process.argv.at(-1));
const keys = Array.from({ length: 60 }, (_, number) => `io:${number}`);
// Deleted right after the failure, before the cluster has noticed it.
const early = keys.map((key) => `${key}:early`);

/**
 * Deletes a key once. While a master is down, ioredis asks any node, which forwards the command to that master until it
 * has noticed the failure. The outcome is then unknown, and the client must read before it repeats the command.
 * @param {Cluster} client
 * @param {string} key
 * @returns {Promise<number>}
 */
async function remove(client, key) {
  try {
    return await client.del(key);
  } catch (error) {
    assert.match(String(error), /UNKNOWN /);
    assert.equal(await client.get(key), key, "the master was dead before the command");
    return remove(client, key);
  }
}

/** @returns {Promise<void>} */
async function main() {
  // Up to 50 s of retries while the cluster notices the failure.
  const options = { maxRedirections: 500, retryDelayOnFailover: 100, slotsRefreshTimeout: 20_000 };
  const client = new Cluster([{ host: "127.0.0.1", port }], options);
  await Promise.all([...keys, ...early].map((key) => client.set(key, key)));
  assert.equal(client.nodes("master").length, 3);
  assert.deepEqual(await client.multi().set("{io}a", 1).incr("{io}b").exec(), [[null, "OK"], [null, 1]]);

  console.log("written");
  await once(process.stdin, "data");

  assert.deepEqual(await Promise.all(early.map((key) => remove(client, key))), early.map(() => 1));
  assert.deepEqual(await Promise.all(keys.map((key) => client.get(key))), keys);
  assert.deepEqual(await Promise.all(keys.map((key) => remove(client, key))), keys.map(() => 1));
  client.disconnect();
}

// Node.js would exit with 0 if a promise never settled.
process.exitCode = 1;
main().then(() => process.exit(0));
