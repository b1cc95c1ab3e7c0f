// Creates elements and formats figures. Data from servers becomes text, never markup.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children.flat(Infinity)) {
    if (child === undefined || child === null || child === false) continue;
    element.append(child instanceof Node ? child : document.createTextNode(String(child)));
  }
  return element;
}

export const h = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
export const s = (tag, attributes = {}, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);
export const by = (id) => document.getElementById(id);

// Replaces the children only if `key` has changed, so that focus, selection and scroll position stay.
export function show(parent, key, ...children) {
  const text = typeof key === "string" ? key : JSON.stringify(key);
  if (parent.shown === text) return false;
  parent.shown = text;
  parent.replaceChildren(...children.flat(Infinity).map((child) => (typeof child === "function" ? child() : child)).flat(Infinity).filter(Boolean));
  return true;
}

export const number = (value) => (value ?? 0).toLocaleString("en-US").replaceAll(",", "\u2009");

// A number with its noun, which takes an s in the plural.
export const plural = (count, noun) => (count === 1 ? noun : `${noun}s`);
export const counted = (count, noun) => `${number(count)} ${plural(count, noun)}`;

export function bytes(value) {
  if (value === null || value === undefined) return "–";
  const units = ["B", "KB", "MB", "GB", "TB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${unit === 0 || value >= 100 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

// A duration in microseconds.
export function duration(micros) {
  if (micros === null || micros === undefined) return "–";
  if (micros < 1000) return `${micros < 10 ? micros.toFixed(1) : Math.round(micros)} µs`;
  const [value, unit] = micros < 1e6 ? [micros / 1000, "ms"] : [micros / 1e6, "s"];
  return `${value < 10 ? value.toFixed(1) : Math.round(value)} ${unit}`;
}

export const percent = (value) => (value === null || value === undefined ? "–" : `${value < 10 ? value.toFixed(1) : Math.round(value)} %`);

export function span(seconds) {
  if (seconds < 60) return `${Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  return `${Math.floor(seconds / 86400)} d ${Math.floor((seconds % 86400) / 3600)} h`;
}

export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB", { hour12: false });

// The time of an event, with its day unless that is today.
export function dated(ms) {
  const day = (date) => date.toLocaleDateString("en-GB", { day: "numeric", month: "short" });
  return new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : `${clock(ms)} ${day(new Date(ms))}`;
}

// A time that may be days ago.
export const moment = (ms) => new Date(ms).toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit", hour12: false });

// Shortens addresses. A node with a name gets that. Others lose their host if all have the same one, or the middle of a long address.
export function shorter(nodes) {
  const names = new Map(nodes.filter((node) => node.name).map((node) => [node.address, node.name]));
  const hosts = new Set(nodes.map((node) => node.address.slice(0, node.address.lastIndexOf(":"))));
  const cut = hosts.size === 1 ? [...hosts][0].length : 0;
  return (address) => {
    if (names.has(address)) return names.get(address);
    if (cut && address.slice(0, cut) === [...hosts][0]) return address.slice(cut);
    return address.length > 24 ? `${address.slice(0, 10)}…${address.slice(-12)}` : address;
  };
}

// The address of a node, behind its name if it has one.
export const label = (node) => (node.name ? `${node.name} ${node.address}` : node.address);

// Shortens the addresses in a sentence.
export const shorten = (text, short) => text.replace(/[\w.[\]:-]+:\d+/g, (address) => short(address));

// Fills a list of nodes to choose from. The choice stays while the nodes change.
export function offer(select, nodes, all = null) {
  const addresses = nodes.map((node) => node.address);
  const chosen = select.value;
  const options = [all === null ? null : h("option", { value: "" }, all), nodes.map((node) => h("option", { value: node.address }, label(node)))];
  if (show(select, [addresses, all], options)) select.value = addresses.includes(chosen) ? chosen : all === null ? addresses[0] ?? "" : "";
}

// The choice of a client port, at which all keys of a cluster are visible; null if there is none.
export const wholeCluster = (nodes) => (nodes.some((node) => node.state === "up" && node.part === "cluster node" && node.has_plain_port) ? "Whole cluster" : null);

export const isServer = (node) => node.state === "up" && node.role !== "sentinel";

// A table of text for people. Each column has a name, a function for its cells, and a class.
export function table(name, columns, rows) {
  return h("div", { class: "scroll plain", tabindex: "0", role: "group", "aria-label": name }, h("table", {},
    h("caption", { class: "hidden" }, name),
    h("thead", {}, h("tr", {}, columns.map(([title, , kind = ""]) => h("th", { scope: "col", class: kind }, title)))),
    h("tbody", {}, rows.map((row) => h("tr", {}, columns.map(([, cell, kind = ""]) => h("td", { class: kind }, cell(row))))))));
}

// Why a node that answers is impaired; null if it is not. The problem of another node may explain the last two.
export function reason(node) {
  if (node.finding) return node.finding;
  if (node.role === "replica" && !node.linked) return "has no link to its primary";
  return node.cluster && !node.cluster.ok ? "says that the cluster is down" : null;
}

// The class that decides the colour of a node.
export function tone(node) {
  if (!node || node.state === "unknown") return "unknown";
  if (node.state === "down") return "down";
  return reason(node) ? "warning" : "up";
}

export function role(node) {
  if (!node.role) return "unknown";
  return node.role;
}
