// Adds keys, a choice of theme, live refresh and live tail. Every page works without this script.
"use strict";
const REFRESH_MS = 2000, WAIT_MS_MAX = 30000, TAIL_MS = 500, TAIL_ROWS_MAX = 500;
const $ = (selector) => document.querySelector(selector);
const rows = () => [...document.querySelectorAll("main tbody tr, main summary, .note:has(a)")];
const root = document.documentElement;
let paused = false, previousKey = "", shownAt = new Date();

try { root.dataset.theme = localStorage.theme ?? ""; } catch { /* Storage is forbidden. */ }

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  try { localStorage.theme = root.dataset.theme; } catch { /* It lasts for this page. */ }
}

function pause() {
  paused = !paused;
  $("#pause").textContent = paused ? "Paused" : "Live";
}

function move(by) {
  const all = rows(), row = all[Math.max(0, all.indexOf($(".chosen")) + by)];
  if (!row) return;
  $(".chosen")?.classList.remove("chosen");
  row.classList.add("chosen");
  document.activeElement.blur();
  (row.querySelector("a") ?? row).focus({ preventScroll: true });
  row.scrollIntoView({ block: "nearest" });
}

// Changes only what differs, so focus, the chosen row and scrolled tables stay as they are.
function update(old, fresh) {
  if (old.classList?.contains("chosen")) fresh.classList?.add("chosen");
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return old.replaceWith(fresh);
  const before = [...old.childNodes], after = [...fresh.childNodes];
  after.forEach((child, at) => before[at] ? update(before[at], child) : old.append(child));
  before.slice(after.length).forEach((child) => child.remove());
}

// Puts the new records on top. A record that the visitor has opened is never dropped, and keeps its place on the screen.
function extendTail(fresh) {
  const opened = $("#tail > details[open]"), top = () => opened?.getBoundingClientRect().top ?? 0, before = top();
  $("#tail").prepend(...fresh.children);
  [...$("#tail").children].slice(TAIL_ROWS_MAX).forEach((row) => row.open || row.remove());
  scrollBy({ top: top() - before, behavior: "instant" });
}

// The server reads no form that is far too large, so it could not show the visitor's input again.
function checkSize(event) {
  const { bytesMax } = event.target.dataset, { value, value_as } = event.target.elements;
  if (!bytesMax) return;
  const digits = () => value.value.replace(/\s/g, "").length;
  const bytes = { hex: digits() / 2, base64: digits() * 3 / 4 - 2 }[value_as.value] ?? new Blob([value.value]).size;
  if (bytes <= bytesMax) return;
  event.preventDefault();
  $("#stale").textContent = `The value is too large: this form takes ${bytesMax / 1024} KiB. Use ringbolt produce.`;
  $("#stale").hidden = false;
  $("#stale").scrollIntoView({ block: "nearest" });
}

const interval = () => $("#tail") ? TAIL_MS : REFRESH_MS;

async function refresh() {
  const began = performance.now();
  if (!paused && !document.hidden) {
    let failure;
    try {
      const address = location.origin + ($("#live")?.dataset.next ?? location.pathname + location.search);
      const response = await fetch(address, { signal: AbortSignal.timeout(WAIT_MS_MAX) });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      failure = page.querySelector("#failure");
      if (response.ok && !$("#live")) return location.reload();
      update($("#live") ?? $("#failure"), $("#live") ? page.querySelector("#live") : failure);
      if ($("#tail")) extendTail(page.querySelector("#tail"));
      document.title = page.title;
      shownAt = new Date();
      $("#stale").hidden = true;
    } catch {
      const why = failure?.textContent ?? "This node does not answer. Try the console of another broker.";
      $("#stale").textContent = `${why} This page is from ${shownAt.toLocaleTimeString()}.`;
      $("#stale").hidden = false;
      document.title = "⚠ No answer · Ringbolt";
    }
  }
  // A page that is slow to make is asked for less often.
  setTimeout(refresh, interval() + Math.min(WAIT_MS_MAX, 4 * (performance.now() - began)));
}

const keys = {
  "/": () => { $("[type=search]")?.focus(); $("[type=search]")?.select(); },
  "?": () => $("dialog").open ? $("dialog").close() : $("dialog").showModal(),
  "[": () => $("[rel=prev]")?.click(),
  "]": () => $("[rel=next]")?.click(),
  j: () => move(1),
  k: () => move(-1),
  d: switchTheme,
  p: pause,
};

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches("input, select, textarea")) return event.key === "Escape" && event.target.blur();
  const link = previousKey === "g" && $(`[data-key="${CSS.escape(event.key)}"]`);
  previousKey = link ? "" : event.key;
  const action = link ? () => link.click() : keys[event.key];
  if (action) { event.preventDefault(); action(); }
});

addEventListener("submit", checkSize);

addEventListener("DOMContentLoaded", () => {
  Object.assign($("#theme"), { hidden: false, onclick: switchTheme });
  Object.assign($("#help"), { hidden: false, onclick: keys["?"] });
  Object.assign($("#pause"), { hidden: !$("#live"), onclick: pause });
  if ($("#live, [data-passing]")) setTimeout(refresh, interval());
});
