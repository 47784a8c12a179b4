// A host whose handlers can stall between their read and their write. FROM_PAGE has a module of a help page, or nothing.
const { AbstractActor, DaprServer } = require("@dapr/dapr");

const app = require("express")();
const stalled = [];
let release;
const released = new Promise((resolve) => (release = resolve));

class Hobbit extends AbstractActor {
  async onActivate() {
    if (this.getActorId().getId() === "broken") {
      throw new Error("this actor cannot be activated");
    }
  }
  async note(entry) {
    const state = this.getStateManager();
    const [, before] = await state.tryGetState("notes");
    const notes = (before || []).concat([entry]);
    if (entry === "fail") {
      await state.setState("notes", notes);
      throw new Error("this entry is not allowed");
    }
    const handler = { is: "waiting" };
    if (entry === "slow") {
      stalled.push(handler);
      await released;
    }
    try {
      await state.setState("notes", notes);
      await state.saveState();
    } catch (error) {
      handler.is = `refused: ${error}`;
      throw error;
    }
    handler.is = "saved";
    return { notes };
  }
}

async function main() {
  eval(process.env.FROM_PAGE);
  exports.passTurnContext?.(app);
  app.get("/stalled", (_, response) => response.json(stalled.map((handler) => handler.is)));
  app.post("/release", (_, response) => response.json(release()));
  const server = new DaprServer({
    serverHost: "127.0.0.1",
    serverPort: process.env.APP_PORT,
    serverHttp: app,
    clientOptions: { daprHost: "127.0.0.1", daprPort: process.env.DAPR_HTTP_PORT },
  });
  await server.actor.init();
  server.actor.registerActor(Hobbit);
  await server.start();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
