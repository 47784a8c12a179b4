// A worker of a package that returns no completion token. The first attempt at the bill of month 1 ends only during month 2.
const { setTimeout: work } = require("node:timers/promises");
const { WorkflowRuntime } = require("dapr-3.18");

const secondMonth = Promise.withResolvers();
let attempts = 0;

async function bill(ctx, month) {
  attempts += 1;
  if (attempts === 1) {
    console.log("the first attempt is slow");
    await secondMonth.promise;
  } else if (month === 2) {
    secondMonth.resolve();
    await work(1000);
  }
  return `bill ${month}`;
}

async function* months(ctx, bills) {
  if (bills.length === 2) {
    return bills;
  }
  ctx.continueAsNew([...bills, yield ctx.callActivity(bill, bills.length + 1)], false);
}

new WorkflowRuntime().registerActivity(bill).registerWorkflow(months).start();
