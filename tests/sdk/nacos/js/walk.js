// Registers, finds, reads and listens with the published Node.js client of Nacos.
// It uses only HTTP, and sends its password with every request.
const assert = require("node:assert/strict");
const { EventEmitter, on } = require("node:events");
const { isDeepStrictEqual } = require("node:util");
const { NacosConfigClient, NacosNamingClient } = require("nacos");

const LOGIN = { namespace: "staging", username: "root", password: process.env.PASSWORD };
const GROUP = "shop";

// Records the values that a listener gets. `reaches` waits for one of them.
function recorder() {
  const emitter = new EventEmitter();
  const values = on(emitter, "value");
  return {
    record: (value) => emitter.emit("value", value),
    async reaches(expected) {
      console.log("waiting for", expected);
      while (!isDeepStrictEqual((await values.next()).value[0], expected));
    },
  };
}

async function services() {
  const logger = { debug() {}, info() {}, warn: console.warn, error: console.error };
  const connect = () => new NacosNamingClient({ ...LOGIN, logger, serverList: process.env.NACOS });
  const provider = connect();
  const consumer = connect();
  await Promise.all([provider.ready(), consumer.ready()]);
  assert.equal(await consumer.getServerStatus(), "UP");

  // With this much text, the response is compressed.
  const metadata = { notes: "long ".repeat(500) };
  const instance = (port) => ({ ip: "127.0.0.1", port, weight: 2.5, metadata });
  await provider.registerInstance("stock", instance(1), GROUP);
  const [found] = await consumer.selectInstances("stock", GROUP);
  assert.deepEqual([found.port, found.weight, found.metadata], [1, 2.5, metadata]);

  const ports = recorder();
  consumer.subscribe({ serviceName: "stock", groupName: GROUP }, (hosts) => ports.record(hosts.map((host) => host.port).sort()));
  await provider.registerInstance("stock", instance(2), GROUP);
  await ports.reaches([1, 2]);
  await provider.deregisterInstance("stock", instance(2), GROUP);
  await ports.reaches([1]);

  // Only the older instance goes on sending heartbeats.
  const crashing = connect();
  await crashing.registerInstance("stock", instance(3), GROUP);
  await crashing.close();
  await ports.reaches([1, 3]);
  await ports.reaches([1]);
}

async function configurations() {
  const client = new NacosConfigClient({ ...LOGIN, serverAddr: process.env.NACOS });
  assert.equal(await client.getConfig("stock.yaml", GROUP), null);
  await client.publishSingle("stock.yaml", GROUP, "item: 戒指 & 1+1\n");
  assert.equal(await client.getConfig("stock.yaml", GROUP), "item: 戒指 & 1+1\n");

  const contents = recorder();
  client.subscribe({ dataId: "stock.yaml", group: GROUP }, contents.record);
  for (const content of ["item: rope", "item: pan"]) {
    await client.publishSingle("stock.yaml", GROUP, content);
    await contents.reaches(content);
  }
  await client.remove("stock.yaml", GROUP);
  await contents.reaches(null);
}

Promise.all([services(), configurations()]).then(() => {
  console.log("the client is content");
  process.exit(0);
});
