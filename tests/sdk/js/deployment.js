// A worker in one of three versions: `deployment.js old|new|changed`. `suites/sdk/workflows/deployments.rs` describes them.
const { WorkflowRuntime } = require("@dapr/dapr");

const version = process.argv[2];

const pay = async () => "paid";
const sms = async () => "sent";

async function* Call(ctx, activity) {
  return yield ctx.callActivity(activity);
}

async function* Order(ctx) {
  if (version !== "changed") {
    yield ctx.callActivity(pay);
  }
  ctx.setCustomStatus("waiting");
  return (yield ctx.waitForExternalEvent("first")) + (yield ctx.waitForExternalEvent("second"));
}

async function* Parent(ctx) {
  try {
    yield ctx.callChildWorkflow("Missing");
  } catch (error) {
    ctx.setCustomStatus("waiting");
    yield ctx.waitForExternalEvent("first");
    throw error;
  }
}

async function* Refund(ctx) {
  return yield ctx.waitForExternalEvent("first");
}

const runtime = new WorkflowRuntime().registerActivity(pay);
[Call, Order, Parent].forEach((workflow) => runtime.registerWorkflow(workflow));
if (version === "new") {
  runtime.registerActivity(sms).registerWorkflow(Refund);
}
runtime.start();
