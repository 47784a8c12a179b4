// One HTTP request. Under load, `fetch` would take the processor away from the nodes.
"use strict";

const http = require("node:http");
const { text } = require("node:stream/consumers");

const agent = new http.Agent({ keepAlive: true, timeout: 4000 });

// Sends `body` as JSON, and returns the JSON of the answer. Throws unless the status is 2xx.
async function exchange(method, url, { body, headers, signal } = {}) {
  const options = { agent, method, signal, headers: { ...headers, "content-type": "application/json" } };
  const answer = await new Promise((resolve, reject) => {
    http.request(url, options, resolve).on("error", reject).end(JSON.stringify(body));
  });
  const content = await text(answer);
  if (answer.statusCode >= 300) throw new Error(`${new URL(url).pathname} has failed`);
  return content ? JSON.parse(content) : undefined;
}

module.exports = { exchange };
