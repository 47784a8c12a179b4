// A worker with its client. Prints the output of each workflow, and then goes on as a worker.
const assert = require("node:assert");
const { DaprWorkflowClient, WorkflowRuntime } = require("@dapr/dapr");

let attempts = 0;

const double = async (ctx, number) => 2 * number;
const cancel = async (ctx, what) => `no ${what}`;

async function flaky() {
  attempts += 1;
  assert(attempts >= 3, "not yet");
  return attempts;
}

async function book(ctx, what) {
  assert(what !== "boat", "sold out");
  return what;
}

async function* chain(ctx, number) {
  for (let step = 0; step < 3; step++) {
    number = yield ctx.callActivity(double, number);
  }
  return number;
}

async function* fanOut(ctx, count) {
  const results = yield ctx.whenAll(Array.from({ length: count }, (_, index) => ctx.callActivity(double, index + 1)));
  return results.reduce((sum, result) => sum + result);
}

async function* timer(ctx, seconds) {
  const start = ctx.getCurrentUtcDateTime();
  yield ctx.createTimer(seconds);
  return ctx.getCurrentUtcDateTime() - start >= 1000 * seconds;
}

async function* event(ctx) {
  return yield ctx.callActivity(double, yield ctx.waitForExternalEvent("number"));
}

async function* parent(ctx, number) {
  return yield ctx.callChildWorkflow(chain, yield ctx.callChildWorkflow(chain, number));
}

async function* retry(ctx, most) {
  for (let attempt = 0; attempt < most; attempt++) {
    try {
      return yield ctx.callActivity(flaky);
    } catch {
      yield ctx.createTimer(0.05);
    }
  }
}

async function* compensation(ctx, second) {
  const first = yield ctx.callActivity(book, "pony");
  try {
    return yield ctx.callActivity(book, second);
  } catch (error) {
    assert.match(error.message, /sold out/);
    return yield ctx.callActivity(cancel, first);
  }
}

async function* loop(ctx, number) {
  if (number > 10) {
    return number;
  }
  ctx.continueAsNew(yield ctx.callActivity(double, number), false);
}

// The id of the detached instance is `ctx.newGuid()`.
async function* detach(ctx, number) {
  yield ctx.callActivity(double, 1);
  return yield ctx.scheduleNewDetachedWorkflow(chain, number);
}

async function main() {
  const runtime = new WorkflowRuntime();
  [double, flaky, book, cancel].forEach((activity) => runtime.registerActivity(activity));
  [chain, fanOut, timer, event, parent, retry, compensation, loop, detach].forEach((workflow) => runtime.registerWorkflow(workflow));
  await runtime.start();

  const client = new DaprWorkflowClient();
  const report = async (instance) => {
    const state = await client.waitForWorkflowCompletion(instance, true, 120);
    console.log(`output: ${instance} ${state.serializedOutput}`);
  };
  const run = async (instance, workflow, input) => report(await client.scheduleNewWorkflow(workflow, input, instance));
  await run("chain", chain, 1);
  await run("fan-out", fanOut, 150);
  await run("timer", timer, 1);
  await run("parent", parent, 1);
  await run("retry", retry, 5);
  await run("compensation", compensation, "boat");
  await run("loop", loop, 1);

  // The SDK derives GUIDs from the instance only if the runtime reports Dapr 1.19.
  const outputOf = async (instance) => JSON.parse((await client.waitForWorkflowCompletion(instance, true, 120)).serializedOutput);
  for (const [index, instance] of ["order-17", "order-18", "user-9"].entries()) {
    await client.scheduleNewWorkflow(detach, index + 1, instance);
    assert.equal(await outputOf(await outputOf(instance)), 8 * (index + 1));
  }

  for (const instance of ["event", "terminated", "after-stop", "after-kill"]) {
    await client.scheduleNewWorkflow(event, null, instance);
  }
  await client.suspendWorkflow("event");
  await client.raiseEvent("event", "number", 21);
  await client.resumeWorkflow("event");
  await report("event");
  await client.terminateWorkflow("terminated", "enough");
  await report("terminated");
  assert(await client.purgeWorkflow("terminated"));
  console.log("the client is content");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
