// Run this with `callboard test -- npm test`.
import assert from "node:assert/strict";
import { test } from "node:test";

test("a cart is emptied after a day", async () => {
  await post("/v1.0/actors/Cart/alice/method/Add", { item: "tea" });

  await post("/cluster/v1/clock/advance?by=23h");
  assert.deepEqual(await post("/v1.0/actors/Cart/alice/method/Items"), ["tea"]);

  await post("/cluster/v1/clock/advance?by=1h");
  assert.deepEqual(await post("/v1.0/actors/Cart/alice/method/Items"), []);
});

// Sends a request to the node of the test, and returns the JSON of the response.
async function post(path, data = {}) {
  assert.ok(process.env.CALLBOARD_TEST_DIR, "run the tests with `callboard test -- npm test`");
  const response = await fetch(`http://127.0.0.1:${process.env.DAPR_HTTP_PORT}${path}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(data),
  });

  const text = await response.text();
  assert.ok(response.ok, `${path}: ${response.status} ${text}`);
  return text ? JSON.parse(text) : undefined;
}
