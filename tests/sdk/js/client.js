// Uses a host through the node, step by step. It fails at the first step with an unexpected result.
const assert = require("node:assert");
const { ActorId, ActorProxyBuilder, CommunicationProtocolEnum, DaprClient, HttpMethod } = require("@dapr/dapr");
const { Hobbit } = require("./hobbit.js");

// The app and its package; the name of the node that this client uses, and the client's protocol.
const [, , app, host, caller, protocol] = process.argv;
const overGrpc = protocol === "grpc";
const connect = (byGrpc) =>
  new DaprClient({
    daprHost: "127.0.0.1",
    daprPort: byGrpc ? process.env.DAPR_GRPC_PORT : process.env.DAPR_HTTP_PORT,
    communicationProtocol: byGrpc ? CommunicationProtocolEnum.GRPC : CommunicationProtocolEnum.HTTP,
  });
const client = connect(overGrpc);

function same(seen, expected, what) {
  assert.deepStrictEqual(seen, expected, `${what}: ${JSON.stringify(seen)} instead of ${JSON.stringify(expected)}`);
  console.log(`ok: ${what}`);
}

async function until(probe, seconds, what) {
  const begun = Date.now();
  while (!(await probe())) {
    if (Date.now() - begun > seconds * 1000) throw new Error(`not within ${seconds} s: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  console.log(`ok: ${what}`);
}

async function generalState() {
  const store = "statestore";
  await client.state.save(store, [{ key: "bag", value: { apples: 1 } }]);
  same(await client.state.get(store, "bag"), { apples: 1 }, "a saved value");
  const [{ etag }] = await client.state.getBulk(store, ["bag"]);
  await client.state.save(store, [{ key: "bag", value: { apples: 2 }, etag }]);
  await client.state.delete(store, "bag", { etag }).catch(() => "over gRPC it throws, over HTTP it does not");
  same(await client.state.get(store, "bag"), { apples: 2 }, "an old etag is refused");
  await client.state.transaction(store, [
    { operation: "delete", request: { key: "bag" } },
    { operation: "upsert", request: { key: "table", value: "apples" } },
  ]);
  same([await client.state.get(store, "bag"), await client.state.get(store, "table")], ["", "apples"], "a transaction");
  const odd = ["a b", "a+b", "c++", "+491", "user/1"].map((key) => ({ key, value: { of: key } }));
  await client.state.save(store, odd);
  for (const reader of [client, connect(!overGrpc)]) {
    for (const { key, value } of odd) same(await reader.state.get(store, key), value, `the value of ${key}`);
  }
}

// Hosts written with other packages have fewer methods, and the Go host has them under other names.
async function visit() {
  const frodo = new ActorProxyBuilder(Hobbit, client).build(new ActorId("frodo"));
  const [eat, eaten] = host === "go" ? ["Eat", "Eaten"] : ["eat", "eaten"];
  same(await frodo[eat]("ants"), { meals: ["ants"] }, "a method with a result");
  same(await frodo[eat]("cake"), { meals: ["ants", "cake"] }, "state from call to call");
  same(await frodo[eaten](), { meals: ["ants", "cake"] }, "a method without arguments");
  console.log("the client is content");
}

async function main() {
  const events = () => client.invoker.invoke(app, "events", HttpMethod.GET);
  const count = async (event) => (await events()).filter((seen) => seen === event).length;
  // Over gRPC the package cannot send a query.
  const greeting = await client.invoker.invoke(app, overGrpc ? "greet" : "greet?a=1", HttpMethod.POST, { name: "sam" });
  same(greeting.greeting, "hello sam", "service invocation");
  same(greeting.caller, caller, "the caller's name");
  if (!overGrpc) same(greeting.query, "a=1", "a query");

  await generalState();
  if (["go", "java", "rust"].includes(host)) return visit();

  const builder = new ActorProxyBuilder(Hobbit, client);
  const frodo = builder.build(new ActorId("frodo"));
  // The Python package does not encode a percent sign in its host's own calls.
  const odd = builder.build(new ActorId(host === "python" ? "a b ü +" : "a b ü %41+"));
  const ants = { dish: "ants", n: 1 };
  same(await frodo.eat(ants), { meals: [ants] }, "a method with a result");
  same(await frodo.eat("cake"), { meals: [ants, "cake"] }, "state from call to call");
  same(await odd.eaten(), { meals: null }, "state of another actor");
  same(await odd.eat("tea"), { meals: ["tea"] }, "state of an actor with an unusual id");
  same(await frodo.add(20, 22), { sum: 42 }, "a method with two arguments");

  await frodo.remember("ring", "here", 2);
  await frodo.remember("shire", "green", 600);
  same(await frodo.recall("ring"), { value: "here" }, "state with TTL before its end");
  await until(async () => (await frodo.recall("ring")).value === null, 10, "state with TTL ends");
  same(await frodo.recall("shire"), { value: "green" }, "state with a longer TTL");
  await frodo.forget("shire");
  same(await frodo.recall("shire"), { value: null }, "removed state");

  await frodo.startReminder();
  await until(async () => (await count("reminder frodo second")) >= 2, 15, "two firings of a reminder");
  await frodo.stopReminder();
  await frodo.startTimer();
  await until(async () => (await count("timer frodo tock")) >= 2, 15, "two ticks of a timer");
  await frodo.stopTimer();

  // Over a stream, the Python package returns errors as normal answers.
  if (host !== "stream") await assert.rejects(builder.build(new ActorId("gollum")).fail());
  console.log("ok: an error in a method");

  const metadata = await client.metadata.get();
  same(metadata.id, caller, "metadata");
  if (caller === app) {
    const active = metadata.actors.find((entry) => entry.type === "Hobbit");
    same(active.count >= 1, true, "metadata counts active actors");
  }
  same(await client.metadata.set("mood", "fine"), true, "a label is set");
  same((await client.metadata.get()).extended.mood, "fine", "a label is shown");
  await until(async () => (await count("deactivate frodo")) >= 1, 20, "an idle actor is deactivated");
  same(await frodo.eaten(), { meals: [ants, "cake"] }, "state after deactivation");
  same((await count("activate frodo")) >= 2, true, "the actor was activated again");
  console.log("the client is content");
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
