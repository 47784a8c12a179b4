// Takes the picture of the README: the overview of three nodes, after the shop has been busy for over a minute.
// `make pictures` runs it as `node readme.js BINARY PICTURE`. If one call fails, it takes no picture.
//
// The cluster of the tour does not fit: its binary is not optimised, and some of its calls are slow or fail on purpose.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync, execSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const { setTimeout: pause } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const { exchange } = require("./exchange");

const [BINARY, PICTURE] = process.argv.slice(2);
const WIDTH = 1360;
const CONNECTIONS = 8;
const CUSTOMERS = 2000;
const PRODUCTS = 200;
// The numbers of the overview are of the last minute. The apps warm up before it.
const LOAD_MS = 80_000;
const START_MS = 60_000;
const headers = { "dapr-api-token": "of-the-apps" };

const home = fs.mkdtempSync(`${os.tmpdir()}/callboard-picture-`);
const env = { PATH: process.env.PATH, HOME: home, XDG_RUNTIME_DIR: home, DAPR_API_TOKEN: headers["dapr-api-token"] };
const nodes = [];

const command = (...words) =>
  execFileSync(BINARY, [...words, "--app-id=storefront"], { env, encoding: "utf8", stdio: "pipe", timeout: START_MS });

async function freePort() {
  const server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

// Starts an app of the shop with its node. Returns the URL of the Dapr API when it is ready.
async function start(app, ...flags) {
  const name = `node-${nodes.length + 1}`;
  const port = await freePort();
  flags.push("--cluster=shop", "--role=storage", `--node-name=${name}`, `--data-dir=${home}/${name}`);
  flags.push(`--app-id=${app}`, `--app-port=${await freePort()}`, `--dapr-http-port=${port}`, "--log-level=error");
  flags.push("--dapr-grpc-port=0", "--metrics-port=0", "--console-port=0", "--advertise=127.0.0.1");
  flags.push("--dapr-internal-grpc-listen-address=127.0.0.1");
  const words = ["run", ...flags, "--", process.execPath, `${__dirname}/shop.js`, app];
  const node = spawn(BINARY, words, { env, stdio: ["ignore", "ignore", "inherit"] });
  nodes.push({ node, ended: once(node, "exit") });

  const api = `http://127.0.0.1:${port}/v1.0`;
  for (const end = Date.now() + START_MS; Date.now() < end && node.exitCode === null; await pause(100)) {
    if ((await fetch(`${api}/healthz`).catch(() => {}))?.ok) return api;
  }
  throw new Error(`${name} has not started`);
}

// One customer after the other fills a cart and pays. Ends only if a call fails.
async function shop(api, ingress, first) {
  for (let visit = first; ; visit += CONNECTIONS) {
    const cart = `${api}/actors/Cart/customer-${visit % CUSTOMERS}/method`;
    const body = { sku: `product-${visit % PRODUCTS}`, cents: 450 };
    for (const method of ["total", "add", "total", "add", "total", "checkout"]) {
      await exchange("GET", `http://127.0.0.1:${ingress}/shop/browse`);
      await exchange("POST", `${cart}/${method}`, { body, headers });
    }
  }
}

async function takePicture(browser, link) {
  const page = await browser.newPage({ viewport: { width: WIDTH, height: 820 }, reducedMotion: "reduce" });
  await page.goto(link);
  assert.match(await page.locator("#verdict").innerText(), /All is well: 3 nodes are up, and 1 may fail/);
  // The picture ends below the map.
  const map = await page.locator("#map", { hasText: "payments" }).boundingBox();
  await page.setViewportSize({ width: WIDTH, height: Math.floor(map.y + map.height) + 15 });
  await page.screenshot({ path: PICTURE, caret: "initial" });
}

async function main() {
  const executablePath = execSync("command -v chromium", { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--font-render-hinting=none"] });
  try {
    const peer = await freePort();
    const ingress = await freePort();
    const route = [`--ingress-port=${ingress}`, "--ingress-route=/shop=app:storefront"];
    const api = await start("storefront", `--dapr-internal-grpc-port=${peer}`, ...route);
    for (const app of ["orders", "payments"]) {
      await start(app, "--dapr-internal-grpc-port=0", `--join=127.0.0.1:${peer}`);
    }
    command("status", "--wait");
    const load = Array.from({ length: CONNECTIONS }, (_, first) => shop(api, ingress, first));
    await Promise.race([...load, pause(LOAD_MS)]);
    await Promise.race([...load, takePicture(browser, command("console").match(/http:\S+/)[0])]);
  } finally {
    nodes.forEach(({ node }) => node.kill());
    await Promise.all([browser.close(), ...nodes.map(({ ended }) => ended)]);
    fs.rmSync(home, { recursive: true });
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
