// A shop: each customer has a cart, and the warehouse ships the orders.
import { AbstractActor, DaprServer, DaprWorkflowClient, LogLevel, Temporal, WorkflowRuntime } from "@dapr/dapr";

// The cart of one customer. It takes one call at a time, so it needs no lock.
class Cart extends AbstractActor {
  // Adds an item. Each item sets the reminder again.
  async Add({ item }) {
    if (!item || typeof item !== "string") {
      throw new Error("the request names no item");
    }
    const items = [...(await this.#state("items", [])), item];
    const dueTime = Temporal.Duration.from({ seconds: 5 });
    const period = Temporal.Duration.from({ hours: 24 });
    await this.registerActorReminder("forgotten", dueTime, period);
    await this.getStateManager().setState("items", items);
    return items;
  }

  // Publishes the order, and empties the cart.
  async Checkout() {
    const customer = this.getActorId().getId();
    const number = (await this.#state("orders", 0)) + 1;
    const order = { id: `${customer}-${number}`, customer, items: await this.#state("items", []) };
    if (order.items.length > 0) {
      const { error } = await this.getDaprClient().pubsub.publish("pubsub", "orders", order);
      if (error) {
        throw error;
      }
      await this.unregisterActorReminder("forgotten");
      await this.getStateManager().setState("items", []);
      await this.getStateManager().setState("orders", number);
    }
    return order;
  }

  async receiveReminder() {
    const items = await this.#state("items", []);
    console.log(`reminder: ${this.getActorId().getId()} has left ${items.join(", ")} in the cart`);
  }

  async #state(key, initial) {
    const [found, value] = await this.getStateManager().tryGetState(key);
    return found ? value : initial;
  }
}

// The workflow reserves the items, and waits a day for the payment.
async function* fulfil(ctx, order) {
  const goods = `${order.items.join(", ")} for ${order.customer}`;
  yield ctx.callActivity(warehouse, `reserving ${goods}`);
  const paid = ctx.waitForExternalEvent("paid");
  const first = yield ctx.whenAny([paid, ctx.createTimer(24 * 60 * 60)]);
  yield ctx.callActivity(warehouse, first === paid ? `shipping ${goods}` : `releasing ${goods}`);
}

async function warehouse(ctx, job) {
  console.log(`warehouse: ${job}`);
}

const workflows = new DaprWorkflowClient();

// Starts one workflow for each order, although an event may arrive twice.
async function accept(order) {
  if (!(await workflows.getWorkflowState(order.id, false))) {
    await workflows.scheduleNewWorkflow(fulfil, order, order.id);
  }
}

const server = new DaprServer({ serverPort: process.env.APP_PORT, logger: { level: LogLevel.Warn } });
await server.actor.init();
await server.actor.registerActor(Cart);
await server.pubsub.subscribe("pubsub", "orders", accept);
await server.start();
await new WorkflowRuntime().registerWorkflow(fulfil).registerActivity(warehouse).start();
