// A shop: each customer has a cart, and the warehouse ships the orders.
import { AbstractActor, DaprServer, LogLevel, Temporal } from "@dapr/dapr";

// The cart of one customer. It takes one call at a time, so it needs no lock.
class Cart extends AbstractActor {
  // Adds an item. Each item sets the reminder again.
  async Add({ item }) {
    if (!item || typeof item !== "string") {
      throw new Error("the request names no item");
    }
    const items = [...(await this.#items()), item];
    const dueTime = Temporal.Duration.from({ seconds: 5 });
    const period = Temporal.Duration.from({ hours: 24 });
    await this.registerActorReminder("forgotten", dueTime, period);
    await this.getStateManager().setState("items", items);
    return items;
  }

  // Publishes the order, and empties the cart.
  async Checkout() {
    const order = { customer: this.getActorId().getId(), items: await this.#items() };
    if (order.items.length > 0) {
      const { error } = await this.getDaprClient().pubsub.publish("pubsub", "orders", order);
      if (error) {
        throw error;
      }
      await this.unregisterActorReminder("forgotten");
      await this.getStateManager().setState("items", []);
    }
    return order;
  }

  async receiveReminder() {
    const items = await this.#items();
    console.log(`reminder: ${this.getActorId().getId()} has left ${items.join(", ")} in the cart`);
  }

  async #items() {
    const [found, items] = await this.getStateManager().tryGetState("items");
    return found ? items : [];
  }
}

// The warehouse gets each order at least once.
async function ship(order) {
  console.log(`warehouse: shipping ${order.items.join(", ")} to ${order.customer}`);
}

const server = new DaprServer({ serverPort: process.env.APP_PORT, logger: { level: LogLevel.Warn } });
await server.actor.init();
await server.actor.registerActor(Cart);
await server.pubsub.subscribe("pubsub", "orders", ship);
await server.start();
