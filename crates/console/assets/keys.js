// The key browser: keys in small pages, and values in pieces.

import { by, bytes, counted, h, isServer, offer, show, span, wholeCluster } from "./dom.js";
import { post } from "./api.js";

const TYPES = ["string", "list", "set", "zset", "hash", "stream"];
// The names of the parts of an element, by the type of its value.
const PARTS = { list: ["Index", "Element"], set: ["Member"], zset: ["Index", "Member", "Score"], hash: ["Field", "Value"], stream: ["ID", "Fields"] };

let cursor = "0";
let seen = new Set();
let isLoaded = false;
// The number of the current search. Answers to earlier ones are dropped.
let search = 0;

// An element of a value. Only the beginning of a long one is there.
const text = (part) => (typeof part === "object" ? [part.text, h("span", { class: "cut" }, ` … ${bytes(part.bytes)}`)] : String(part));

const expiry = (ttl) => (ttl === null ? "no expiry" : `expires in ${span(ttl / 1000)}`);

export function begin() {
  isLoaded = seen.size > 0;
  if (!by("keys-type").options.length) {
    by("keys-type").append(h("option", { value: "" }, "all"), ...TYPES.map((type) => h("option", { value: type }, type)));
    by("keys-form").addEventListener("submit", (event) => {
      event.preventDefault();
      load(true);
    });
    by("keys-node").addEventListener("change", () => load(true));
    by("keys-db").addEventListener("change", () => load(true));
    by("keys-more").addEventListener("click", () => load(false));
  }
}

export function draw(state) {
  offer(by("keys-node"), state.nodes.filter(isServer), wholeCluster(state.nodes));
  if (isLoaded || !by("keys-node").options.length) return;
  isLoaded = true;
  load(true);
}

const place = () => ({ node: by("keys-node").value, db: Number(by("keys-db").value) || 0 });

// Fetches the first page of a search, or the next one.
async function load(isNew) {
  if (!by("keys-node").options.length) return;
  const own = ++search;
  if (isNew) {
    cursor = "0";
    seen = new Set();
    by("key-list").replaceChildren();
    by("value").replaceChildren(h("p", { class: "empty" }, "Choose a key to see its value."));
  }
  by("keys-more").disabled = true;
  by("keys-note").textContent = "searching";
  const answer = await post("keys", { ...place(), cursor, pattern: by("keys-pattern").value, type: by("keys-type").value });
  if (own !== search) return;
  by("keys-more").disabled = false;
  if (!answer || answer.error) {
    by("keys-note").textContent = answer ? "" : "The token is needed to read keys.";
    if (answer) by("key-list").append(h("li", { class: "bad", role: "alert" }, answer.error));
    return;
  }
  cursor = answer.cursor;
  if (answer.databases) databases(answer.databases);
  // SCAN may return a key twice.
  const fresh = answer.keys.filter((one) => !seen.has(one.key));
  fresh.forEach((one) => seen.add(one.key));
  by("key-list").append(...fresh.map(entry));
  by("keys-more").hidden = cursor === "0";
  by("keys-note").textContent = `${counted(seen.size, "key")}${cursor === "0" ? "" : " so far"}`;
}

function databases(found) {
  const select = by("keys-db");
  const chosen = select.value || "0";
  const all = found.some((one) => String(one.db) === chosen) ? found : [{ db: Number(chosen), keys: 0 }, ...found];
  if (show(select, all, all.map((one) => h("option", { value: one.db }, `${one.db} (${counted(one.keys, "key")})`)))) select.value = chosen;
}

const entry = (one) => h("li", {}, h("button", { type: "button", class: "key-button", onclick: (event) => choose(event.currentTarget, one.key) },
  h("span", { class: `type type-${one.type}` }, one.type), h("span", { class: "name" }, one.key),
  h("span", { class: "detail" }, one.bytes === null ? "" : bytes(one.bytes), one.ttl === null ? "" : ` · ${span(one.ttl / 1000)}`)));

async function choose(button, key) {
  by("key-list").querySelector("[aria-pressed]")?.removeAttribute("aria-pressed");
  button.setAttribute("aria-pressed", "true");
  const from = place();
  const answer = await post("value", { ...from, key });
  if (!answer || button.getAttribute("aria-pressed") === null) return;
  const parent = by("value");
  if (answer.error) {
    parent.replaceChildren(h("p", { class: "bad", role: "alert" }, answer.error));
    return;
  }
  const unit = answer.type === "string" ? bytes(answer.length) : counted(answer.length, "element");
  const pieces = answer.type === "string" ? h("pre", { tabindex: "0" }) : rows(answer.type);
  const more = h("button", { class: "button", type: "button" }, "More");
  const add = (piece) => {
    if (answer.type === "string") pieces.append(...piece.elements);
    else pieces.querySelector("tbody").append(...piece.elements.map((element) => row(answer.type, element)));
    more.hidden = piece.next === null;
    more.onclick = async () => {
      more.disabled = true;
      const next = await post("value", { ...from, key, from: piece.next });
      more.disabled = false;
      if (next && !next.error) add(next);
      else if (next) more.replaceWith(h("p", { class: "bad", role: "alert" }, next.error));
    };
  };
  add(answer);
  parent.replaceChildren(h("h3", {}, key), h("p", { class: "note" }, `${answer.type}, ${unit}, ${expiry(answer.ttl)}${answer.bytes === null ? "" : `, ${bytes(answer.bytes)} of memory`}`), pieces, more);
}

const rows = (type) => h("div", { class: "scroll plain", tabindex: "0", role: "group", "aria-label": "Elements" }, h("table", {},
  h("thead", {}, h("tr", {}, PARTS[type].map((name) => h("th", { scope: "col" }, name)))), h("tbody")));

// A row for an element. An entry of a stream has any number of fields, which share a cell.
function row(type, element) {
  const parts = type === "stream" ? [element[0], element.slice(1)] : element;
  return h("tr", {}, parts.map((part) => h("td", {}, h("code", { class: "long" }, Array.isArray(part) ? part.map((one) => [text(one), "  "]) : text(part)))));
}
