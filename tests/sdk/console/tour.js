// Drives Chromium through all pages of the console, as an operator would, and writes a picture of each.
// tests/suites/sdk/console.rs starts it. The names of elements are listed in node/interfaces/console/src/lib.rs.
"use strict";

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { readFileSync } = require("node:fs");
const { chromium } = require("playwright-core");
const { ITEMS, TIMEOUT_MS, cluster, fill, load, registerService, settled } = require("./cluster");
const { actor, ask, eventually, send } = require("./cluster");
const { layoutFaults } = require("./layout");

const WIDE = { width: 1360, height: 820 };
const NARROW = { width: 400, height: 820 };
const SCRIPT = "<script>alert(1)</script>";
// For names that cannot have a slash.
const OPEN_TAG = "<script>alert(1)";
const LONG = "warehousemanagementcommandroom";
const LINK = cluster.loginLinkOutput.match(/http:\S+/)[0];
const ORIGIN = new URL(LINK).origin;

let page;
// Errors and warnings of the browser, requests to other origins, and dialogs that a script has opened.
const complaints = [];

async function newPage(browser) {
  page = await browser.newPage({ viewport: WIDE, baseURL: ORIGIN, reducedMotion: "reduce" });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("console", (line) => ["error", "warning"].includes(line.type()) && complaints.push(line.text()));
  page.on("pageerror", (error) => complaints.push(error.stack));
  page.on("request", (request) => new URL(request.url()).origin === ORIGIN || complaints.push(request.url()));
  page.on("dialog", (dialog) => complaints.push(`a script has run: ${dialog.message()}`) && dialog.dismiss());
}

const find = (selector, hasText) => page.locator(selector, { hasText }).first();
const sees = (selector, text) => find(selector, text).waitFor();
const misses = (selector, text) => find(selector, text).waitFor({ state: "detached" });
const row = (panel, text) => find(`#${panel} tbody tr`, text);
const button = (within, name) => within.getByRole("button", { name, exact: true });
const arrives = (name) => sees(`main[data-page=${name}]`);

async function follow(selector, text, name) {
  await find(selector, text).click();
  await arrives(name);
}

async function open(path, name) {
  await page.goto(path);
  await arrives(name);
}

// Waits for the message of an action, and closes it.
async function reports(text, isOk = true) {
  await find(`#toasts .outcome[data-ok=${isOk}]`, text).click();
}

// A hidden caret needs a style element, which the console's policy forbids.
const shoot = (name, fullPage) =>
  page.screenshot({ path: `${cluster.pictures}/${name}.png`, fullPage, caret: "initial" });

// `looks`: further pictures of the page, "dark" or "narrow".
async function picture(name, ...looks) {
  assert.equal(await page.getByText("This part cannot be shown").count(), 0, name);
  await page.mouse.move(0, 0);
  await shoot(name, true);
  if (looks.includes("dark")) {
    await page.emulateMedia({ colorScheme: "dark" });
    await shoot(`${name}-dark`, true);
    await page.emulateMedia({ colorScheme: "light" });
  }
  if (looks.includes("narrow")) {
    await page.setViewportSize(NARROW);
    await shoot(`${name}-narrow`, true);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), NARROW.width, `${name} is too wide`);
    await page.setViewportSize(WIDE);
  }
}

// The page must not be loaded again while `steps` run.
async function withoutReload(steps) {
  await page.evaluate(() => (window.isSamePage = true));
  await steps();
  assert(await page.evaluate(() => window.isSamePage), "the page was loaded again");
}

// The names of the reminders that an app has got. They go the ways of the load, so the map gets no further arrows.
const firedAtStorefront = async () => (await fetch(`${cluster.ingress}/shop/fired`)).json();
const firedAtOrders = () => ask("POST", "/v1.0/invoke/orders/method/fired");
const stored = (id, key) => ask("GET", `${actor("Cart", id)}/state/${key}`);

async function logsInByTheLink() {
  await open("/cluster", "login");
  await picture("login");
  await open(LINK, "overview");
  await sees("#role", "Operator");
  assert(!page.url().includes("#"), "the ticket stays in the address");
}

async function findsAndChangesAnActor() {
  await page.keyboard.press("/");
  await page.keyboard.type("mar");
  await page.keyboard.press("Enter");
  await sees("#stored a", "Cart/mary");
  assert.equal(await page.locator("#stored tbody tr", { hasText: "Cart/ada" }).count(), 0);
  await picture("actors-search");
  await page.fill("#search", "Cart/mary");
  await page.keyboard.press("Enter");
  await sees("h1", "Actors of the type Cart");
  await follow("#stored a", "Cart/mary", "actor");
  await sees("#place", "node-1");
  await row("state", "WINTER10").getByText("in 2 h").waitFor();
  await Promise.all([
    sees("#reminders", "abandoned-cart"),
    sees("#timers", "refresh-prices"),
    sees("#turns", "checkout"),
  ]);

  await page.fill("#call [name=method]", "add");
  await page.fill("#call [name=body]", JSON.stringify(ITEMS[1]));
  await button(find("#call"), "Call").click();
  await sees("#call .outcome[data-ok=true]", '"sku": "mug"');
  await sees("#state", '"sku": "mug"');
  await picture("actor", "dark", "narrow");

  const coupon = row("state", "coupon");
  await coupon.getByText("Edit").click();
  await coupon.locator("textarea").fill('"SPRING20"');
  // The app changes the value while the editor is open.
  await ask("POST", `${actor("Cart", "mary")}/method/remember`, { key: "coupon", value: "AUTUMN5" });
  await button(coupon, "Save").click();
  await reports("The value has changed meanwhile.", false);
  await sees("#state pre", "AUTUMN5");
  assert.equal(await coupon.locator("textarea").inputValue(), '"SPRING20"');
  await button(coupon, "Save").click();
  await reports("The value is saved.");
  assert.equal(await ask("POST", `${actor("Cart", "mary")}/method/total`), 1650);
  assert.equal(await stored("mary", "coupon"), "SPRING20");
  await sees("#state pre", "SPRING20");
  await button(coupon, "Delete").click();
  await sees("#confirm", "Delete the value coupon?");
  await picture("confirmation");
  await page.click("#confirm-yes");
  await reports("The value is deleted.");
  await misses("#state tbody tr", "coupon");

  await open("/actor?type=Kart&id=mary", "actor");
  await button(page, "Delete actor").click();
  await page.click("#confirm-yes");
  await reports("no app has the actor type Kart", false);
}

async function firesRemindersAndJobs() {
  const once = { dueTime: "0s", failurePolicy: { drop: {} } };
  await ask("POST", `${actor("Order", "of-mary")}/reminders/send-invoice`, once, 1);
  await follow("nav a", "Overview", "overview");
  await button(find("#verdict .item", "reminders of Order were dropped"), "Acknowledge").click();
  await reports("It is acknowledged.");
  await misses("#verdict .item", "reminders of Order were dropped");
  await follow("nav a", "Reminders and jobs", "reminders");
  await Promise.all([sees("#schedule", "Account/ada"), sees("#schedule", "nightly-report")]);
  await picture("reminders", "narrow");
  // The second click comes when the first is done.
  const fireNow = button(row("schedule", "abandoned-cart"), "Fire now");
  await fireNow.click();
  await reports("Fired: 1.");
  const submissions = [];
  page.on("request", (request) => request.method() === "POST" && submissions.push(request.url()));
  await fireNow.dispatchEvent("click", { detail: 2 });
  await page.waitForResponse((response) => response.url().includes("/reminders"));
  assert.deepEqual([submissions, await firedAtStorefront()], [[], ["abandoned-cart"]]);

  await find(".tabs a", "Dropped").click();
  await sees("#dropped", "send-invoice");
  await picture("dropped");
  await button(row("dropped", "send-invoice"), "Fire again").click();
  await reports("Fired: 1.");
  await misses("#dropped tbody tr", "send-invoice");
  await open("/reminders?view=dropped&type=Order", "reminders");
  await button(page, "Fire all again").click();
  await page.click("#confirm-yes");
  await reports("Fired: 0.");
  assert.equal((await firedAtOrders()).filter((name) => name === "send-invoice").length, 2);

  await open("/reminders", "reminders");
  await find(".tabs a", "Jobs").click();
  await sees("#schedule h2", "Jobs");
  await picture("jobs");
  await button(row("schedule", "renew-sitemap"), "Delete").click();
  await page.click("#confirm-yes");
  await reports("Deleted: 1.");
  await misses("#schedule tbody tr", "renew-sitemap");
}

// The page has the latest 100 calls. On a busy machine many are slow, so this comes early, and the slow call first.
async function readsSlowAndFailedCalls() {
  await open("/traces", "traces");
  await Promise.all([
    sees("#traces tr", /Cart\/mary.checkout.*slow/s),
    sees("#traces tr", /Cart\/ken.checkout.*failed/s),
  ]);
  await picture("traces");
  await open("/traces?only=slow", "traces");
  await follow("#traces a", "Cart/mary.checkout", "trace");
  await sees("#waterfall tr", /Order\/of-mary.place.*node-2/s);
  await picture("trace-slow");
  await open("/traces?only=failed", "traces");
  await follow("#traces a", "Cart/ken.checkout", "trace");
  await sees("#waterfall tr", /Account\/ken.charge.*node-3/s);
  await sees("#waterfall", "card declined");
  await picture("trace-failed", "dark", "narrow");

  const slowly = await fetch(`${cluster.ingress}/store/linger`);
  await open("/traces", "traces");
  await page.fill("#filter [name=id]", slowly.headers.get("traceparent"));
  await page.keyboard.press("Enter");
  await Promise.all([sees("#waterfall", /ingress: GET \/store.*storefront\/linger/s), sees("#summary", "no error")]);
}

async function readsServicesAndSetsConfiguration() {
  await follow("nav a", "Services", "services");
  await sees("#services tr", /shipping.*2 of 2 up/s);
  await picture("services");
  await follow("#services a", "shipping", "service");
  await Promise.all([sees("#instances", "depot-2"), sees("#methods", "/parcels/{id}")]);
  await picture("service");

  await follow("nav a", "Configuration", "configuration");
  await Promise.all([sees("#items", "Winter sale"), sees("#kie", "31500")]);
  await picture("configuration");
  await find("#items summary", "Add an item").click();
  await page.fill("#items [name=key]", "banner");
  await page.fill("#items [name=body]", "Summer sale");
  await button(find("#items"), "Save").click();
  await reports("the item exists", false);

  await follow("#items a", "free-shipping-from", "item");
  await find("#value summary", "Edit").click();
  await page.fill("#value textarea", "2500");
  for (const value of ["3000", "2900"]) await ask("POST", "/v1.0/state/settings", [{ key: "free-shipping-from", value }]);
  await button(find("#value"), "Save").click();
  await reports("The value has changed meanwhile.", false);
  await sees("#value pre", "2900");
  await button(find("#value"), "Save").click();
  await reports("The item is saved.");
  await sees("#history", /2500.*2900.*3000.*3500.*5000/s);
  await picture("item");
}

// The load sends requests to the proxy, too. So this repeats the trace until it has caught one with the header.
async function traceProxy(customer) {
  await open("/proxy?name=shop-api", "proxy");
  await eventually("the trace shows the header", async () => {
    await button(find("#trace"), "Trace the next request").click();
    await eventually("a request is traced", async () => {
      await (await fetch(`${cluster.ingress}/shop/browse`, { headers: { "x-customer": customer } })).text();
      return page.locator("#trace form:not([aria-busy]) .outcome").count();
    });
    return page.locator("#trace .outcome", { hasText: customer }).count();
  });
}

async function tracesAProxy() {
  await follow("nav a", "Proxies", "proxies");
  await sees("#proxies tr", /shop-api.*deployed/s);
  await picture("proxies");
  await traceProxy("mary");
  await sees("#trace tr", /Refuse-Robots.*skipped/s);
  await picture("proxy");

  await open("/proxies", "proxies");
  await row("proxies", "app:storefront").getByText("Trace").click();
  await button(find("#trace"), "Trace the next request").click();
  await eventually("a request of the route is traced", async () => {
    await (await fetch(`${cluster.ingress}/store/fired`)).text();
    return page.locator("#trace .outcome", { hasText: "GET /store/fired: status 200" }).count();
  });
}

// The handler fails until `repair` is called.
async function deliversAParkedEvent() {
  await ask("POST", "/v1.0/publish/pubsub/parcels", {}, 1);
  await open("/topic?pubsub=pubsub&topic=parcels&group=orders", "topic");
  await sees("#parked", "the depot is closed");
  await follow("#parked td a", "", "event");
  await sees("#event", "Parked");
  await ask("POST", "/v1.0/invoke/orders/method/repair");
  await button(page, "Deliver again").click();
  await reports("Events that are queued for delivery: 1.");
  await sees("#event", "This event is not parked");
}

async function seesTheLoad() {
  await follow("nav a", "Actors", "actors");
  await Promise.all([sees("#types", "Stock"), sees("#methods", "charge"), sees("#active td", "node-")]);
  await picture("actors");
  await find("#types a", "Cart").click();
  await sees("h1", "Cart");
  await picture("actors-of-a-type");

  await follow("nav a", "Apps", "apps");
  const places = [];
  for (const app of ["ingress", "storefront", "orders", "payments"])
    places.push((await find("#map .name", app).boundingBox()).x);
  assert(
    places.every((x, at) => at === 0 || x > places[at - 1]),
    `the map is no chain: ${places}`,
  );
  await picture("apps", "dark", "narrow");

  await follow("nav a", "Cluster", "cluster");
  await sees("#nodes tr", /node-3.*\d [KMG]iB.*iB free/s);
  await eventually(
    "the ring has three bands for each partition",
    async () => (await page.locator("#ring .band").count()) === 16 * 3,
  );
  await picture("cluster", "dark", "narrow");

  await follow("nav a", "Overview", "overview");
  await sees("#verdict", "All is well: 3 nodes are up, and 1 may fail.");
  await picture("overview", "dark", "narrow");
}

async function seesADeadlock() {
  const transfer = (from, to) => ask("POST", `${actor("Account", from)}/method/transfer`, { to });
  const transfers = Promise.all([transfer("alice", "bob"), transfer("bob", "alice")]);
  await sees("#verdict", "A deadlock blocks calls.");
  await follow("#verdict a", "Show the details", "calls");
  await sees("#cycles [data-tone=bad]", /Account\/(alice|bob).transfer.*Account\/(alice|bob).deposit/s);
  await sees("#turns tr[data-tone=bad]", "Account/alice");
  await picture("deadlock", "dark");
  await withoutReload(async () => {
    await ask("POST", "/v1.0/invoke/payments/method/give-up");
    await transfers;
    await misses("#cycles [data-tone=bad]");
  });
}

async function seesScriptTagsAsText() {
  const isText = async (selector, text = SCRIPT) => {
    await sees(selector, text);
    assert.equal(await page.locator("body script").count(), 0, selector);
  };
  // The node refuses the slash of the closing tag in an id. The console shows the refusal.
  await open(`/actor?type=Cart&id=${encodeURIComponent(SCRIPT)}`, "actor");
  await page.fill("#call [name=method]", "total");
  await button(find("#call"), "Call").click();
  for (const part of ["h1", "#call .outcome[data-ok=false]"]) await isText(part);

  const hostile = actor("Cart", OPEN_TAG);
  await ask("POST", `${hostile}/method/remember`, { key: OPEN_TAG, value: `</textarea></pre>${SCRIPT}` });
  await ask("POST", `${hostile}/reminders/${encodeURIComponent(OPEN_TAG)}`, { dueTime: "1h" });
  await page.fill("#search", "<script>");
  await page.keyboard.press("Enter");
  await follow("#stored td a", OPEN_TAG, "actor");
  for (const part of ["h1", "#state td:first-child", "#reminders td:first-child"]) await isText(part, OPEN_TAG);
  await isText("#state pre");
  await picture("script-tags");
  await button(page, "Delete actor").click();
  await isText("#confirm", OPEN_TAG);
  await page.click("#confirm-yes");
  await reports("The actor is deleted.");
  await Promise.all([sees("#state .empty"), sees("#reminders .empty")]);

  await traceProxy(SCRIPT);
  await isText("#trace pre");

  // The registry refuses such a name of a service, but takes it as the name of a host.
  const service = { serviceName: SCRIPT, version: "1.0.0", appId: "shop" };
  assert.equal((await send("POST", "/v4/default/registry/microservices", { service })).status, 400);
  await registerService("hostile", "1.0.0", [SCRIPT]);
  await open("/services", "services");
  await follow("#services a", "hostile", "service");
  await isText("#instances");

  await open("/configuration", "configuration");
  await find("#items summary", "Add an item").click();
  await page.fill("#items [name=key]", SCRIPT);
  await page.fill("#items [name=body]", SCRIPT);
  await button(find("#items"), "Save").click();
  for (const part of ["#items td:first-child", "#items td:nth-child(2)"]) await isText(part);

  console.log("please start an app with a script tag as its id");
  await eventually(
    "it answers",
    async () => (await send("POST", `/v1.0/invoke/${encodeURIComponent(OPEN_TAG)}/method/fired`)).ok,
  );
  await open("/apps", "apps");
  for (const part of ["#apps td", "#map .name", "#edges td"]) await isText(part, OPEN_TAG);
}

async function readsAnAppWithLongNames() {
  console.log("please start an app with long names");
  await eventually("it answers", async () => (await send("POST", `/v1.0/invoke/${LONG}/method/save`)).ok);
  await open("/apps", "apps");
  await follow("#apps a.strong", LONG, "app");
  await sees("#components tbody tr:first-child", /ignored.*twilio.sms are not supported/s);
  await Promise.all([sees("#subscriptions td", LONG), sees("#values pre", "on the shelf")]);
  for (const [path, name, part] of [
    [`/app?id=${LONG}`, "app", "#deliveries td"],
    ["/apps", "apps", "#map .target"],
    ["/", "overview", "#map .name"],
    ["/cluster", "cluster", "#nodes td"],
    ["/actors", "actors", "#methods td"],
    ["/topics", "topics", "#topics td"],
  ]) {
    await ask("POST", `/v1.0/publish/pubsub/${LONG}`, {});
    await open(path, name);
    await sees(part, LONG);
    await picture(`long-names-${name}`);
    assert.deepEqual(await page.evaluate(layoutFaults), [], name);
  }
}

// No app of the shop has a worker.
async function endsAWorkflow() {
  await ask("POST", `/v1.0/workflows/dapr/${LONG}/start?instanceID=order-17`, SCRIPT);
  await follow("nav a", "Workflows", "workflows");
  await sees("#instances tr[data-tone=warn]", /order-17.*pending.*blocked.*no worker of `storefront`/s);
  await Promise.all([sees(".tabs a", "Pending 1"), sees("#workers .empty")]);
  await picture("workflows", "narrow");
  assert.deepEqual(await page.evaluate(layoutFaults), [], "workflows");
  await follow("#instances a", "order-17", "workflow");
  await Promise.all([sees("#waiting", "no worker of `storefront`"), sees("#input", SCRIPT)]);
  await sees("#timeline tr:has(.bar)", /Started.*queued/s);
  await picture("workflow", "narrow");
  assert.deepEqual(await page.evaluate(layoutFaults), [], "workflow");

  // This cluster asks for tokens, so only the script can fetch the file.
  const [file] = await Promise.all([page.waitForEvent("download"), page.click("#input .download")]);
  assert.equal(file.suggestedFilename(), "order-17-input.txt");
  assert.equal(readFileSync(await file.path(), "utf8"), SCRIPT);

  await page.fill("#raise [name=event]", "paid");
  await button(page, "Raise").click();
  await reports("The event is raised.");
  await button(page, "Terminate").click();
  // It ends while the user reads the question.
  await ask("POST", "/v1.0/workflows/dapr/order-17/terminate");
  await page.click("#confirm-yes");
  await reports("the instance has ended as", false);
}

async function changesWorkflowsByFilter() {
  for (const id of ["order-18", "order-19"]) await ask("POST", `/v1.0/workflows/dapr/order/start?instanceID=${id}`, {});
  await follow("#summary a", "storefront", "workflows");
  const change = async (panel, action) => {
    await button(find(panel), action).click();
    await sees("#confirm", `${action} matching instances of storefront`);
    await page.click("#confirm-yes");
  };
  for (const [action, report] of [
    ["Suspend 2", "Suspended: 2."],
    ["Resume 2", "Resumed: 2."],
    ["Terminate 2", "Terminated: 2."],
  ]) {
    await change("#instances", action);
    await reports(report);
  }

  await open(`${page.url()}&status=TERMINATED`, "workflows");
  await page.check("#rerun [name=dryRun]");
  await change("#rerun", "Rerun up to 3");
  await sees("#rerun output", "Would rerun: 0. Skipped: 3.");

  await change("#instances", "Purge 3");
  await reports("Purged: 3.");
  await sees("#instances .empty");
}

async function seesANodeDieAndReturn() {
  await open("/cluster", "cluster");
  const paymentInstances = async () => (await ask("GET", "/cluster/v1/instances?service=payments")).instances.length;
  assert.equal(await paymentInstances(), 1);
  await withoutReload(async () => {
    console.log("please kill node-3");
    await sees("#nodes tr[data-tone=bad]", /node-3.*down/s);
    await sees("#ring .band.missing");
    await picture("cluster-node-down");
    await eventually("its instance leaves the registry", async () => (await paymentInstances()) === 0);
    console.log("please start node-3");
    await sees("#nodes tr[data-tone=plain]", /node-3.*up.*payments/s);
    await misses("#ring .band.missing");
  });
  await settled();
}

async function drainsANode() {
  await Promise.all([settled(), open("/cluster", "cluster")]);
  await row("nodes", "node-2").getByText("Drain").click();
  await sees("#plan", "no node may fail");
  await picture("drain");
  await button(find("#plan"), "Drain node-2").click();
  await reports("The drain has begun.");
  await follow("nav a", "Cluster", "cluster");
  await sees("#nodes tr", /node-2.*leaving/s);
  await shoot("cluster-draining", true);
}

async function aReaderHasNoButtons() {
  await button(page, "Log out").click();
  await arrives("login");
  await open("/actor?type=Cart&id=mary", "login");
  await page.fill("#login [name=secret]", cluster.tokens.reader);
  await page.keyboard.press("Enter");
  await Promise.all([sees("#role", "Reader"), sees("#state", "items")]);
  assert.equal(await page.locator("main form").count(), 0);
}

const TOUR = [
  logsInByTheLink,
  readsSlowAndFailedCalls,
  findsAndChangesAnActor,
  readsServicesAndSetsConfiguration,
  tracesAProxy,
  seesTheLoad,
  seesADeadlock,
  firesRemindersAndJobs,
  deliversAParkedEvent,
  seesANodeDieAndReturn,
  seesScriptTagsAsText,
  readsAnAppWithLongNames,
  endsAWorkflow,
  changesWorkflowsByFilter,
  drainsANode,
  aReaderHasNoButtons,
];

async function main() {
  // Playwright starts it without its sandbox, which root cannot use.
  const executablePath = execSync("command -v chromium", { encoding: "utf8" }).trim();
  const [browser] = await Promise.all([
    chromium.launch({ executablePath, args: ["--font-render-hinting=none"] }),
    settled(),
  ]);
  try {
    load();
    await Promise.all([fill(), newPage(browser)]);
    for (const step of TOUR) {
      console.log(`${process.uptime().toFixed(0)} s: ${step.name}`);
      await step();
      assert.deepEqual(complaints, []);
    }
  } catch (error) {
    console.log(complaints, await page?.locator("body").innerText());
    throw error;
  } finally {
    await browser.close();
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
