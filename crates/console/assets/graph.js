// Pictures of servers outside of a cluster: a tree for each primary, with the Sentinels above it, and a row of servers that grant locks
// together. Each is drawn for the width that it gets, so that its labels stay readable on a phone.

import { bytes, counted, reason, role, s, shorter, tone, h } from "./dom.js";

// Below this width, in pixels, graphs are drawn for a phone.
const NARROW = 560;
// The longest line of a label on a phone, in characters.
const LONGEST = 10;

export function graphs(state, room, chosen, choose) {
  const nodes = new Map(state.nodes.map((node) => [node.address, node]));
  const short = shorter(state.nodes);
  const narrow = room < NARROW;
  const context = { nodes, short, chosen, choose, room, narrow, letter: narrow ? 7.3 : 6.7, label: narrow ? folded(short) : (address) => [short(address)] };
  const drawn = [];
  for (const group of state.groups) {
    if (group.kind === "independent") drawn.push(independent(group, context));
    if (group.kind === "tree") drawn.push(tree(group, context));
  }
  const placed = new Set(state.groups.flatMap((group) => group.nodes ?? []));
  const strangers = state.nodes.filter((node) => !node.role && !placed.has(node.address));
  if (strangers.length && !state.cluster) drawn.push(row("Unknown nodes", strangers, context));
  const orphans = state.nodes.filter((node) => node.role === "sentinel" && !node.watched.length);
  if (orphans.length) drawn.push(row("Sentinels without a primary", orphans, context));
  return drawn.flat();
}

// Everything that the graphs show, as a key. They are drawn again only if it has changed.
export function shape(state, room, chosen) {
  const nodes = state.nodes.map((node) => [node.address, tone(node), role(node), node.of, node.linked, node.syncing,
    node.watched?.map((watched) => [watched.name, watched.primary, watched.flags]), node.lag_bytes > 0 ? bytes(node.lag_bytes) : 0]);
  return JSON.stringify([nodes, state.groups, room, chosen]);
}

// On a phone, a long label has two lines: the beginning of the host, and the port.
const folded = (short) => (address) => {
  const text = short(address);
  if (text.length <= LONGEST || !text.includes(":")) return [text];
  const colon = text.lastIndexOf(":");
  const host = text.slice(0, colon);
  return [host.length > LONGEST ? `${host.slice(0, LONGEST - 1)}…` : host, text.slice(colon)];
};

// The width of the widest label, in pixels.
const widest = (addresses, context) => Math.max(0, ...addresses.flatMap(context.label).map((line) => line.length)) * context.letter;

function describe(address, node) {
  if (!node) return `${address}: not found`;
  const parts = [address, role(node)];
  if (node.make) parts.push(`${node.make} ${node.version}`);
  if (node.state === "down") parts.push(node.fault);
  else if (reason(node)) parts.push(reason(node));
  else if (node.lag_bytes !== null && node.lag_bytes !== undefined) parts.push(`${bytes(node.lag_bytes)} behind`);
  else if (node.load && node.role === "primary") parts.push(`${counted(node.load.ops, "command")} per second`);
  return parts.join(", ");
}

// A node, with its label below it.
function mark(address, [x, y], radius, context, { labelled = true } = {}) {
  const node = context.nodes.get(address);
  const kind = node ? role(node) : "unknown";
  const state = node ? tone(node) : "unknown";
  const body = kind === "sentinel"
    ? s("rect", { class: "body", x: x - radius, y: y - radius, width: 2 * radius, height: 2 * radius, rx: radius * 0.3, transform: `rotate(45 ${x} ${y}) ` })
    : s("circle", { class: "body", cx: x, cy: y, r: radius });
  const arm = radius * 0.38;
  const cross = state === "down" && radius > 5
    ? s("path", { class: "cross", d: `M${x - arm},${y - arm}L${x + arm},${y + arm}M${x + arm},${y - arm}L${x - arm},${y + arm}` })
    : null;
  const lines = labelled ? context.label(address) : [];
  return s("g", {
    class: `node ${kind} ${state} ${context.chosen === address ? "chosen" : ""}`,
    role: "button", tabindex: "-1", "data-address": address,
    onclick: () => context.choose(address),
    onkeydown: (event) => {
      if (event.key === "Enter" || event.key === " ") {
        event.preventDefault();
        context.choose(address);
      }
    },
  },
    s("title", {}, describe(address, node)),
    s("circle", { class: "halo", cx: x, cy: y, r: radius + 3.5 }), body, cross,
    lines.length ? s("text", { y: y + radius + 14, "text-anchor": "middle", "aria-hidden": "true" },
      lines.map((line, index) => s("tspan", { x, dy: index ? 13 : 0 }, line))) : null);
}

function frame(label, [width, height, left, top], context, labelled, children) {
  const svg = s("svg", { class: `graph ${context.narrow ? "narrow" : ""}`, viewBox: `${left} ${top} ${width} ${height}`, role: "group", "aria-label": label }, children);
  svg.style.maxWidth = `${Math.max(width * (context.narrow ? 1 : 1.3), 280)}px`;
  // A graph that is too wide for its labels is scrolled.
  if (labelled) svg.style.minWidth = `${Math.round(width * 0.92)}px`;
  svg.style.margin = "0 auto";
  // The Tab key stops once at each graph, and the arrow keys move between its nodes.
  const all = [...svg.querySelectorAll(".node")];
  all[0]?.setAttribute("tabindex", "0");
  svg.addEventListener("keydown", (event) => {
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
    const here = all.indexOf(document.activeElement);
    if (!step || here < 0) return;
    event.preventDefault();
    const next = all[(here + step + all.length) % all.length];
    all[here].setAttribute("tabindex", "-1");
    next.setAttribute("tabindex", "0");
    next.focus();
  });
  return svg;
}

function title(strong, rest) {
  return h("p", { class: "graph-title" }, h("b", {}, strong), rest ? `  ${rest}` : "");
}

// Independent servers. A lock needs a majority of them.
function independent(group, context) {
  const nodes = group.nodes.map((address) => context.nodes.get(address) ?? { address, state: "unknown" });
  const live = nodes.filter((node) => node.state === "up").length;
  const rest = live < group.majority ? `${live} answer, ${group.majority} are needed` : `${group.majority} of ${nodes.length} grant a lock`;
  return row("Independent servers", nodes, context, rest);
}

function row(name, nodes, context, rest = null) {
  const cell = Math.max(widest(nodes.map((node) => node.address), context) + 16, 72);
  const columns = Math.min(nodes.length, Math.max(1, Math.floor(context.room / cell)));
  const width = Math.max(columns * cell, 240);
  const left = (width - (columns - 1) * cell) / 2;
  const marks = nodes.map((node, index) => mark(node.address, [left + (index % columns) * cell, 24 + Math.floor(index / columns) * 72], 9, context));
  return [title(name, rest), frame(name, [width, 72 * Math.ceil(nodes.length / columns), 0, 0], context, true, marks)];
}

// A row of Sentinels, the primary below it, and each replica below the node that it follows.
function tree(group, context) {
  const placed = new Map();
  const lines = [];
  const marks = [];
  const branches = group.branches.map((branch) => ({ ...branch, below: [] }));
  const last = [];
  for (const branch of branches) {
    last[branch.depth] = branch;
    if (branch.depth > 0) last[branch.depth - 1]?.below.push(branch);
  }
  const addresses = [...branches.map((branch) => branch.address), ...group.sentinels];
  const label = widest(addresses, context);
  const labelled = branches.length <= 40;
  const gap = labelled ? Math.max(label + 16, 72) : 34;
  const small = labelled ? 11 : 6;
  // Rows of replicas must have room for their labels, and for their lags.
  const drop = labelled ? 66 : 26;
  const edge = label / 2 + 12;
  const columns = Math.max(1, Math.floor((context.room - 2 * edge) / gap) + 1);
  let column = 0;
  const put = (branch) => {
    const leaves = branch.below.filter((one) => !one.below.length);
    const deep = branch.below.filter((one) => one.below.length);
    if (!branch.below.length) {
      branch.x = column++ * gap;
      return;
    }
    // Many leaves share rows, so that a wide tree stays readable.
    const begin = column;
    leaves.forEach((leaf, index) => {
      leaf.x = (begin + (index % columns)) * gap;
      leaf.drop = Math.floor(index / columns);
    });
    column = begin + Math.min(leaves.length, columns);
    deep.forEach(put);
    const xs = branch.below.map((one) => one.x);
    branch.x = (Math.min(...xs) + Math.max(...xs)) / 2;
  };
  branches.filter((branch) => branch.depth === 0).forEach(put);
  const top = group.sentinels.length ? 100 : 26;
  for (const branch of branches) {
    branch.y = top + branch.depth * 96 + (branch.drop ?? 0) * drop;
    placed.set(branch.address, branch);
  }
  const xs = branches.map((branch) => branch.x);
  const middle = xs.length ? (Math.min(...xs) + Math.max(...xs)) / 2 : 0;
  const between = Math.max(label + 16, 72);
  group.sentinels.forEach((address, index) => {
    const x = middle + (index - (group.sentinels.length - 1) / 2) * between;
    placed.set(address, { x, y: 22 });
    xs.push(x);
  });
  for (const branch of branches) {
    for (const one of branch.below) {
      const node = context.nodes.get(one.address);
      const broken = node?.state !== "up" || (!node.linked && !node.syncing);
      const half = (branch.y + one.y) / 2;
      lines.push(s("path", { class: `link ${broken ? "bad" : node.syncing ? "syncing" : ""}`, d: `M${branch.x},${branch.y}C${branch.x},${half} ${one.x},${half} ${one.x},${one.y}` }));
    }
  }
  for (const address of group.sentinels) {
    const watched = context.nodes.get(address)?.watched?.find((watched) => watched.name === group.name);
    const to = watched && placed.get(watched.primary);
    const from = placed.get(address);
    if (!to || context.nodes.get(address)?.state !== "up") continue;
    const astray = watched.flags.some((flag) => flag === "s_down" || flag === "o_down");
    lines.push(s("path", { class: `watches ${astray ? "astray" : ""}`, d: `M${from.x},${from.y}L${to.x},${to.y}` }));
  }
  for (const branch of branches) {
    const isTop = branch.depth === 0;
    marks.push(mark(branch.address, [branch.x, branch.y], isTop ? 14 : small, context, { labelled: labelled || isTop }));
    const node = context.nodes.get(branch.address);
    if (labelled && node?.state === "up" && node.lag_bytes > 0) {
      const below = branch.y + small + 14 + 13 * context.label(branch.address).length;
      marks.push(s("text", { class: "sub", x: branch.x, y: below, "text-anchor": "middle" }, `${bytes(node.lag_bytes)} behind`));
    }
  }
  for (const address of group.sentinels) marks.push(mark(address, [placed.get(address).x, 22], 8, context));
  const left = Math.min(...xs) - edge;
  const right = Math.max(...xs) + edge;
  const bottom = Math.max(...[...placed.values()].map((one) => one.y)) + 52;
  const name = group.name ?? "Replication";
  const rest = [counted(Math.max(branches.length - 1, 0), "replica"), group.sentinels.length ? counted(group.sentinels.length, "Sentinel") : null].filter(Boolean).join(", ");
  return [title(name, rest), frame(`${name}, ${rest}`, [right - left, bottom, left, 0], context, labelled, [lines, marks])];
}
