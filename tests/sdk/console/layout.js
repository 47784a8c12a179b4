// Finds what is cut off or overlaps on a page of the console.
"use strict";

// Runs in the browser. Returns one line for each fault.
function layoutFaults() {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const faults = new Set();
  for (const part of all("main :is(.scroll:has(table), .panel, .tile, td, dd)")) {
    const hidden = part.scrollWidth - part.clientWidth;
    if (hidden > 1) faults.add(`${hidden} px do not fit in #${part.closest("[id]").id}`);
  }
  const touch = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  const cards = all(".map .box").map((card) => card.getBoundingClientRect());
  const texts = all(".map text").map((text) => [text.textContent, text.getBoundingClientRect()]);
  for (const [text, box] of texts) {
    const holds = (card) => touch(card, box) && card.left <= box.left && box.right <= card.right;
    if (!cards.some(holds)) faults.add(`${text} leaves its card`);
    if (texts.some(([, other]) => other !== box && touch(box, other))) faults.add(`${text} overlaps another text`);
  }
  return [...faults];
}

module.exports = { layoutFaults };
