// The three apps of a shop, without an SDK: storefront calls orders, and orders calls payments.
// The argument names the app that this process is.
"use strict";

const http = require("node:http");
const { text } = require("node:stream/consumers");
const { setTimeout: busy } = require("node:timers/promises");
const { exchange } = require("./exchange");

// The two transfers of a deadlock wait for each other here, so both have their turns before they call.
let meet = null;
const bothRun = () => (meet ? meet() : new Promise((resolve) => (meet = resolve)));
const transfers = new AbortController();
const fired = [];
let isRepaired = false;

// `turn` is a Turn. A name with a capital letter is an actor type, and another one is a path of the app.
const APPS = {
  storefront: {
    browse: (turn) => turn.invoke("orders", "history"),
    // The nodes keep the trace of such a slow call.
    linger: () => busy(2100),
    Cart: {
      async add(turn, item) {
        const items = [...((await turn.load("items")) ?? []), item].slice(-2);
        await turn.save("items", items);
        return items;
      },
      total: async (turn) => ((await turn.load("items")) ?? []).reduce((sum, item) => sum + item.cents, 0),
      async remember(turn, { key, value, ttl }) {
        await turn.save(key, value, ttl);
      },
      checkout: (turn, order) => turn.call("Order", `of-${turn.id}`, "place", order),
    },
  },
  orders: {
    history: () => [],
    parcels() {
      if (!isRepaired) throw new Error("the depot is closed");
    },
    repair: () => (isRepaired = true),
    Order: {
      async place(turn, order) {
        await turn.call("Stock", order.sku, "reserve", order);
        await turn.call("Account", turn.id.slice("of-".length), "charge", order);
        await turn.save("order", order);
      },
    },
    Stock: { reserve: (turn) => turn.save("reserved", 1) },
  },
  // It only has names of 30 letters, for the layout.
  warehousemanagementcommandroom: {
    save: (turn) => turn.send("POST", "state/statestore", [{ key: process.argv[2], value: "on the shelf" }]),
    // The handler of its topic.
    warehousemanagementcommandroom: (turn) =>
      turn.call("WarehouseManagementCommandRoom", process.argv[2], "recommendmaximumwarehouserooms"),
    WarehouseManagementCommandRoom: { recommendmaximumwarehouserooms: (turn) => turn.save("rooms", 1) },
  },
  payments: {
    "give-up": () => transfers.abort(),
    Account: {
      async charge(turn, { cents, bankMs = 0, refusal }) {
        await busy(bankMs);
        if (refusal) throw new Error(refusal);
        await turn.save("charged", cents);
      },
      async transfer(turn, { to }) {
        await bothRun();
        await turn.call("Account", to, "deposit", {}, transfers.signal).catch(() => {});
      },
      deposit: () => {},
    },
  },
};
const app = { ...APPS[process.argv[2]], fired: () => fired };

// One request of the node. The requests that it causes carry its trace context.
class Turn {
  constructor(request, type, id) {
    Object.assign(this, { id, state: `actors/${type}/${encodeURIComponent(id)}/state` });
    const { traceparent } = request.headers;
    this.headers = { "dapr-api-token": process.env.DAPR_API_TOKEN, ...(traceparent && { traceparent }) };
  }

  send(method, path, body, signal) {
    const url = `http://127.0.0.1:${process.env.DAPR_HTTP_PORT}/v1.0/${path}`;
    return exchange(method, url, { body, headers: this.headers, signal });
  }

  call = (type, id, method, body, signal) => this.send("POST", `actors/${type}/${id}/method/${method}`, body, signal);
  invoke = (other, path) => this.send("POST", `invoke/${other}/method/${path}`);
  load = (key) => this.send("GET", `${this.state}/${key}`);
  save(key, value, ttl) {
    const request = { key, value, ...(ttl && { metadata: { ttlInSeconds: String(ttl) } }) };
    return this.send("POST", this.state, [{ operation: "upsert", request }]);
  }
}

async function answer(request) {
  const [first, type, id, , method, name] = request.url.split("/").slice(1).map(decodeURIComponent);
  const content = await text(request);
  if (first === "dapr")
    return type === "config" ? { entities: Object.keys(app).filter((key) => /^[A-Z]/.test(key)) } : [];
  if (first === "job") return void fired.push(type);
  if (first !== "actors") return app[first]?.(new Turn(request));
  if (request.method === "DELETE" || method === "timer") return;
  if (method !== "remind") return app[type][method](new Turn(request, type, id), content ? JSON.parse(content) : {});
  // The mail server is down the first time.
  const fails = name === "send-invoice" && !fired.includes(name);
  fired.push(name);
  if (fails) throw new Error("the mail server does not answer");
}

const server = http.createServer((request, response) => {
  const send = (status, body) => response.writeHead(status, { "content-type": "application/json" }).end(body);
  answer(request).then(
    (value) => send(200, JSON.stringify(value)),
    (error) => send(500, error.message),
  );
});
// The node decides when a connection ends.
server.keepAliveTimeout = 0;
server.listen(Number(process.env.APP_PORT), "127.0.0.1");
