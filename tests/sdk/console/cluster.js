// The cluster of the tour, as its clients see it: requests, the content of the pages, and the load.
"use strict";

const assert = require("node:assert/strict");
const { setTimeout: pause } = require("node:timers/promises");

// What tests/suites/sdk/console.rs has started.
const cluster = JSON.parse(process.argv[2]);
// The limit of one step. It is long, so that no step fails because the machine is busy.
const TIMEOUT_MS = 60_000;
const CUSTOMERS = ["ada", "alan", "barbara", "donald", "edsger", "frances", "grace", "john", "leslie", "niklaus"];
const ITEMS = [
  { sku: "tea", cents: 450 },
  { sku: "mug", cents: 1200 },
  { sku: "kettle", cents: 3900 },
];
const CONTRACT = `
swagger: "2.0"
info: { title: shipping, version: 1.0.0 }
basePath: /shipping
paths:
  /quotes:
    get:
      operationId: quote
      summary: The price of a parcel
      parameters: [{ name: country, in: query, type: string }, { name: grams, in: query, type: integer }]
      responses: { "200": { description: cents, schema: { type: integer } } }
  /parcels/{id}:
    delete:
      operationId: cancel
      summary: Stops a parcel that has not left
      parameters: [{ name: id, in: path, required: true, type: string }]
      responses: { "200": { description: stopped, schema: { type: boolean } } }
`;

// Sends a request to the node with this index. A body that is no text is sent as JSON.
async function send(method, path, body, node = 0) {
  const { app, operator } = cluster.tokens;
  const token = path.startsWith("/cluster/") ? { authorization: `Bearer ${operator}` } : { "dapr-api-token": app };
  const headers = { ...token, "content-type": "application/json" };
  body = typeof body === "string" ? body : JSON.stringify(body);
  const answer = await fetch(cluster.apis[node] + path, {
    method,
    headers,
    body,
    signal: AbortSignal.timeout(4 * TIMEOUT_MS),
  });
  return { status: answer.status, ok: answer.ok, text: await answer.text() };
}

// As `send`, but it expects success, and returns the JSON of the answer.
async function ask(method, path, body, node) {
  const answer = await send(method, path, body, node);
  assert(answer.ok, `${method} ${path}: ${answer.status} ${answer.text}`);
  return answer.text ? JSON.parse(answer.text) : undefined;
}

async function eventually(what, probe) {
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await pause(100)) {
    const found = await probe();
    if (found) return found;
  }
  assert.fail(`not within ${TIMEOUT_MS} ms: ${what}`);
}

const actor = (type, id) => `/v1.0/actors/${type}/${encodeURIComponent(id)}`;

function settled() {
  return eventually("three nodes share the partitions", async () => {
    const routes = ["status", "nodes", "partitions"];
    const [status, { nodes }, { partitions }] = await Promise.all(
      routes.map((route) => ask("GET", `/cluster/v1/${route}`)),
    );
    const hosts = (node) => node.role === "gateway" || node.types.length > 0;
    // The plan has the owner at the first copy.
    const isInPlace = ({ owner, replicas }) => owner?.id === replicas[0].id;
    const isStill = status.moves === 0 && !status.partitions.splittingTo;
    return status.mayFail === 1 && isStill && nodes.every(hosts) && partitions.every(isInPlace);
  });
}

// Customers use the shop until this process ends. Their calls may fail, because nodes die.
function load() {
  const customer = async (name, at) => {
    const cart = (method, body) => send("POST", `${actor("Cart", name)}/method/${method}`, body);
    for (let round = at; ; round++) {
      const item = ITEMS[round % ITEMS.length];
      const steps = [
        () => fetch(`${cluster.ingress}/shop/browse`).then((answer) => answer.text()),
        () => cart("total"),
        () => cart("add", item),
        () => cart("total"),
        () => cart("checkout", item),
      ];
      await steps[round % steps.length]().catch(() => {});
      await pause(250);
    }
  };
  CUSTOMERS.forEach(customer);
}

async function registerService(serviceName, version, hosts) {
  const services = "/v4/default/registry/microservices";
  const { serviceId } = await ask("POST", services, { service: { serviceName, version, appId: "shop" } });
  for (const [at, hostName] of hosts.entries()) {
    const healthCheck = { mode: "push", interval: 900, times: 3 };
    const instance = { hostName, endpoints: [`rest://10.0.0.${at + 11}:8080`], healthCheck };
    await ask("POST", `${services}/${serviceId}/instances`, { instance });
  }
  return `${services}/${serviceId}`;
}

// Gives each page something to show.
async function fill() {
  const mary = actor("Cart", "mary");
  await ask("POST", `${mary}/method/add`, ITEMS[0]);
  await ask("POST", `${mary}/method/remember`, { key: "coupon", value: "WINTER10", ttl: 7200 });
  await ask("POST", `${mary}/reminders/abandoned-cart`, { dueTime: "30m", period: "24h" });
  await ask("POST", `${mary}/timers/refresh-prices`, { dueTime: "10m", period: "10m" });
  await ask("POST", `${actor("Stock", "tea")}/reminders/count`, { dueTime: "5s", period: "R100/PT5S" }, 1);
  await ask("POST", `${actor("Account", "ada")}/reminders/statement`, { dueTime: "72h", period: "720h" }, 2);
  await ask("POST", "/v1.0-alpha1/jobs/nightly-report", { schedule: "@every 24h", data: {} }, 1);
  await ask("POST", "/v1.0-alpha1/jobs/renew-sitemap", { schedule: "@every 1h", data: {} });
  // The nodes keep calls of over two seconds apart, so the slow calls of a busy machine do not push this one out.
  await ask("POST", `${mary}/method/checkout`, { ...ITEMS[0], bankMs: 2100 });
  const refused = await send("POST", `${actor("Cart", "ken")}/method/checkout`, {
    ...ITEMS[1],
    bankMs: 40,
    refusal: "card declined",
  });
  assert.equal(refused.status, 500);

  for (const [key, value] of [
    ["free-shipping-from", "5000"],
    ["free-shipping-from", "3500"],
    ["banner", "Winter sale"],
  ]) {
    await ask("PUT", `/cluster/v1/configuration/items?key=${key}`, value);
  }
  await eventually(
    "the registry has a leader",
    async () => (await send("GET", "/v4/default/registry/microservices?noCache=1")).ok,
  );
  await ask("PUT", "/cluster/v1/kie/items?key=parcel.max-grams&labels=app=shop,service=shipping", "31500");
  await ask("PUT", `${await registerService("shipping", "2.1.0", ["depot-1", "depot-2"])}/schemas/parcels`, {
    schema: CONTRACT,
  });
  await registerService("tax", "1.4.2", ["ledger-1"]);
}

module.exports = { ITEMS, TIMEOUT_MS, actor, ask, cluster, eventually, fill, load, registerService, send, settled };
