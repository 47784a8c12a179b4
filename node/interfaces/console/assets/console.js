// The script of the console: login, live pages, forms and keys. The server writes all HTML.
"use strict";

const REFRESH_MS = 2000;
const READ_LIMIT_MS = 20000;
// After this time without an answer, the page says so. It still waits for the answer.
const SILENT_MS = 6500;
// How long a fetched file stays in memory, so that the browser can save it.
const DOWNLOAD_KEPT_MS = 60000;
const root = document.documentElement;
const find = (selector, within = document) => within.querySelector(selector);

// The storage belongs to the origin, with its port. A browser may forbid it.
const unstored = new Map();
function stored(name) {
  try { return localStorage.getItem(name); } catch { return unstored.get(name); }
}
function store(name, value) {
  try { value ? localStorage.setItem(name, value) : localStorage.removeItem(name); } catch { unstored.set(name, value); }
}

let [isPaused, isOffline, answeredAt, timer, round] = [false, false, new Date(), 0, 0];

// This runs before the first paint, so neither the other theme nor the login page is seen for a moment.
if (stored("theme")) root.dataset.theme = stored("theme");
root.classList.toggle("resuming", Boolean(stored("session") || location.hash));

function send(address, options = {}) {
  const session = stored("session");
  const headers = { accept: "text/html", ...options.headers, ...(session && { authorization: `Bearer ${session}` }) };
  return fetch(address, { ...options, headers });
}
const parse = (text) => new DOMParser().parseFromString(text, "text/html");

// ---- Live pages

function showConnection() {
  find("#offline").hidden = !isOffline;
  find("#offline-since").textContent = answeredAt.toLocaleTimeString();
  root.classList.toggle("offline", isOffline);
  const button = find("#connection");
  if (!button) return;
  button.dataset.state = isOffline ? "offline" : isPaused ? "paused" : "live";
  button.textContent = isOffline ? "No answer" : isPaused ? "Paused" : "Live";
}

function setOffline(value) {
  isOffline = value;
  showConnection();
}

async function refresh() {
  clearTimeout(timer);
  const [mine, began] = [++round, performance.now()];
  const silence = setTimeout(() => mine === round && setOffline(true), SILENT_MS);
  let page = null;
  try {
    const answer = await send(location.pathname + location.search, { signal: AbortSignal.timeout(READ_LIMIT_MS) });
    page = parse(await answer.text());
  } catch { /* the banner says it */ }
  clearTimeout(silence);
  if (mine !== round) return;
  const frame = page && find("#frame", page);
  if (frame) {
    answeredAt = new Date();
    document.title = page.title;
    // A node that has started again has another page token.
    find("meta[name=page-token]").content = find("meta[name=page-token]", page).content;
    morph(find("#frame"), frame);
    if (find("#login")) store("session", null);
  }
  root.classList.remove("resuming");
  setOffline(!frame);
  // A slow page is fetched less often.
  schedule(frame ? Math.min(Math.max(REFRESH_MS, 2 * (performance.now() - began)), 10000) : REFRESH_MS);
}

function schedule(delay) {
  clearTimeout(timer);
  if (!document.hidden && !isPaused && (isOffline || find("main[data-live]"))) timer = setTimeout(refresh, delay);
}

function isSelected(node) {
  const selection = getSelection();
  return selection.rangeCount > 0 && !selection.isCollapsed && selection.getRangeAt(0).intersectsNode(node);
}

// A form in use stays as it is, with the ETag of the value that the user has seen.
const FORM_IN_USE = "form[data-dirty], form[aria-busy], form:has(input:focus, textarea:focus)";
const isInUse = (node) => isSelected(node) || Boolean(node.matches?.(FORM_IN_USE) || node.querySelector?.(FORM_IN_USE));
const keyOf = (node) =>
  [node.nodeName, ...["id", "data-key", "data-action"].map((name) => node.getAttribute?.(name))].join("\n");

// Makes `old` equal to `fresh`, and keeps each node that both have.
function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (!isSelected(old)) old.nodeValue = fresh.nodeValue;
    return;
  }
  // The user was told of a conflict, so the form now refers to the value that the page shows.
  if (old.hasAttribute("data-outdated") && old.matches("form")) {
    old.removeAttribute("data-outdated");
    old.setAttribute("action", fresh.getAttribute("action"));
  }
  if (old.hasAttribute("data-keep") || old.matches(FORM_IN_USE)) return;
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  morphChildren(old, fresh);
}

function morphChildren(old, fresh) {
  const unused = new Map();
  for (const child of old.childNodes) {
    const key = keyOf(child);
    unused.has(key) ? unused.get(key).push(child) : unused.set(key, [child]);
  }
  const wanted = [...fresh.childNodes].map((child) => {
    const known = unused.get(keyOf(child))?.shift();
    if (known) morph(known, child);
    return known ?? child;
  });
  const left = new Set([...unused.values()].flat());
  for (const child of left) if (!isInUse(child)) child.remove();
  let next = old.firstChild;
  for (const child of wanted) {
    while (left.has(next)) next = next.nextSibling;
    // A node that moves loses focus and selection, so the others move around it.
    const stays = child === next
      || (child.parentNode === old && (child.contains(document.activeElement) || isSelected(child)));
    if (stays) next = child.nextSibling;
    else old.insertBefore(child, next);
  }
}

// ---- Forms and downloads

function post(address, fields) {
  const body = new URLSearchParams(fields);
  body.set("page-token", find("meta[name=page-token]").content);
  return send(address, { method: "POST", body });
}

function failure(text) {
  const [outcome, notice] = [document.createElement("div"), document.createElement("div")];
  outcome.className = "outcome";
  outcome.dataset.ok = "false";
  notice.className = "notice";
  notice.dataset.tone = "bad";
  notice.textContent = text;
  outcome.append(notice);
  return outcome;
}

function toast(outcome) {
  const toasts = find("#toasts");
  toasts.append(outcome);
  while (toasts.children.length > 4) toasts.firstElementChild.remove();
  outcome.addEventListener("click", () => isSelected(outcome) || outcome.remove());
  setTimeout(() => outcome.remove(), outcome.dataset.ok === "true" ? 6000 : 30000);
}

function confirmed(question, button) {
  const [dialog, yes] = [find("#confirm"), find("#confirm-yes")];
  find("#confirm-question").textContent = question;
  yes.textContent = button.textContent;
  yes.className = button.classList.contains("danger") ? "primary danger" : "primary";
  dialog.returnValue = "no";
  dialog.showModal();
  return new Promise((done) => dialog.addEventListener("close", () => done(dialog.returnValue === "yes"), { once: true }));
}

async function submit(form) {
  // The page may change while the user reads the question.
  const [address, fields, output] = [form.getAttribute("action"), new FormData(form), find("output", form)];
  if (form.hasAttribute("aria-busy")) return;
  if (form.dataset.confirm && !(await confirmed(form.dataset.confirm, find("button", form)))) return;
  form.setAttribute("aria-busy", "true");
  output?.replaceChildren();
  let outcome;
  try {
    const text = await (await post(address, fields)).text();
    outcome = find(".outcome", parse(text)) ?? failure(text);
    // The user sees a result, so the next submission is no repeat. Without a result, it would be one.
    form.elements.submission.value = Math.random();
  } catch {
    outcome = failure("The node has not answered. It may have done this all the same.");
  }
  form.removeAttribute("aria-busy");
  if (outcome.hasAttribute("data-outdated")) markOutdated(form);
  output ? output.replaceChildren(outcome) : toast(outcome);
  if (!output && outcome.dataset.ok === "true") {
    closeEditor(form);
    find(":focus", form)?.blur();
  }
  if (find("main[data-live]")) await refresh();
}

// The next refresh gives the form the current condition. If the value is gone, the form keeps none.
function markOutdated(form) {
  const address = new URL(form.getAttribute("action"), location.href);
  for (const condition of ["etag", "revision"]) address.searchParams.delete(condition);
  form.setAttribute("action", address.pathname + address.search);
  form.setAttribute("data-outdated", "");
  form.setAttribute("data-dirty", "");
}

function closeEditor(form) {
  form.reset();
  delete form.dataset.dirty;
  const details = form.closest("details");
  if (details?.open) {
    details.open = false;
    find("summary", details).focus();
  }
}

// A plain link would not carry the session, so the script fetches the file.
async function download(link) {
  try {
    const answer = await send(link.href, { headers: { accept: "application/octet-stream" } });
    if (!answer.ok) return toast(failure(answer.status === 401 ? "Log in again." : await answer.text()));
    const file = document.createElement("a");
    file.href = URL.createObjectURL(await answer.blob());
    file.download = link.download;
    file.click();
    setTimeout(() => URL.revokeObjectURL(file.href), DOWNLOAD_KEPT_MS);
  } catch {
    toast(failure("The node has not answered."));
  }
}

// `secret`: a token, or the ticket of a login link. Only the session that it gives is stored.
async function logIn(secret, refusal) {
  let problem = "The node does not answer.";
  try {
    const answer = await post("/login", { secret });
    if (answer.ok) {
      store("session", (await answer.json()).session);
      find("#login form").reset();
      if (location.pathname === "/login") history.replaceState(null, "", "/");
      find("#login").remove();
      return await refresh();
    }
    problem = answer.status === 401 ? refusal : await answer.text();
  } catch { /* `problem` says it */ }
  root.classList.remove("resuming");
  find("#login output")?.replaceChildren(failure(problem));
}

async function resume() {
  const ticket = location.pathname === "/login" ? location.hash.slice(1) : "";
  if (ticket) {
    history.replaceState(null, "", "/");
    if (find("#login")) await logIn(ticket, "This link was used before, or is too old. Ask for another one.");
  }
  if (stored("session") && find("#login")) {
    if (location.pathname === "/login") history.replaceState(null, "", "/");
    await refresh();
  }
  root.classList.remove("resuming");
  schedule(REFRESH_MS);
}

// ---- Buttons and keys

function stepRow(step) {
  const firstOf = (row) => find("a[href], button, summary", row);
  const rows = [...document.querySelectorAll("main tbody tr")].filter(firstOf);
  const row = rows[rows.indexOf(document.activeElement.closest("tr")) + step];
  if (row) firstOf(row).focus();
}

const COMMANDS = {
  theme() {
    const isDark = (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches && "dark")) === "dark";
    store("theme", (root.dataset.theme = isDark ? "light" : "dark"));
  },
  pause() {
    isPaused = !isPaused;
    showConnection();
    schedule(0);
  },
  async logout() {
    const answer = await post("/logout", { session: stored("session") }).catch(() => null);
    if (!answer?.ok) alert("The node does not answer, so the session stays valid until it expires.");
    store("session", null);
    location.assign("/");
  },
  keys: () => find("#keys").showModal(),
};
const KEYS = {
  "/": () => find("#search").focus(),
  "?": COMMANDS.keys,
  p: COMMANDS.pause,
  t: COMMANDS.theme,
  j: () => stepRow(1),
  k: () => stepRow(-1),
};

document.addEventListener("keydown", (event) => {
  const field = event.target.closest?.("input, textarea");
  if (field && event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    field.form?.requestSubmit();
  } else if (field && event.key === "Escape") {
    field.blur();
  } else if (!field && !event.ctrlKey && !event.metaKey && !event.altKey && !find("dialog[open], #login")) {
    const page = /^\d$/.test(event.key) && document.querySelectorAll("nav a")[(Number(event.key) + 9) % 10];
    const command = page ? () => page.click() : KEYS[event.key];
    if (command) event.preventDefault();
    command?.();
  }
});
document.addEventListener("click", (event) => COMMANDS[event.target.closest("[data-command]")?.dataset.command]?.());
document.addEventListener("click", (event) => {
  const link = event.target.closest("a[download]");
  if (!link) return;
  event.preventDefault();
  download(link);
});
// The second click of a double click submits nothing, even if the first is done and another row has moved there.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form[method=post] button")) event.preventDefault();
});
document.addEventListener("input", (event) => event.target.form?.setAttribute("data-dirty", ""));
// An editor that is closed forgets its text. This event does not bubble.
document.addEventListener("toggle", ({ target }) => {
  if (target.matches("details:not([open])")) target.querySelectorAll("form").forEach(closeEditor);
}, true);
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  form.dataset.action === "login" ? logIn(form.elements.secret.value, "This token is not valid.") : submit(form);
});
document.addEventListener("visibilitychange", () => schedule(0));
document.addEventListener("DOMContentLoaded", resume);
addEventListener("hashchange", () => location.pathname === "/login" && resume());
