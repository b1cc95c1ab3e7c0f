// Pictures of the topology: a tree for each primary, with the Sentinels above it, a ring of slots for a cluster, and a row of servers
// that grant locks together. Each is drawn for the width that it gets, so that its labels stay readable on a phone.

import { bytes, counted, number, role, s, shorter, tone, h } from "./dom.js";

// The colours of shards are in the style sheet, .c0 to .c11.
const COLOURS = 12;
const SLOTS = 16384;
// Below this width, in pixels, graphs are drawn for a phone.
const NARROW = 560;
// The longest line of a label on a phone, in characters.
const LONGEST = 10;

const at = (angle, radius) => [radius * Math.sin(angle), -radius * Math.cos(angle)];

export function graphs(state, room, chosen, choose) {
  const nodes = new Map(state.nodes.map((node) => [node.address, node]));
  const short = shorter(state.nodes);
  const narrow = room < NARROW;
  const context = { nodes, short, chosen, choose, room, narrow, colours: state.colours, letter: narrow ? 7.3 : 6.7, label: narrow ? folded(short) : (address) => [short(address)] };
  const drawn = [];
  for (const group of state.groups) {
    if (group.kind === "cluster") drawn.push(ring(group, context));
    else if (group.kind === "independent") drawn.push(independent(group, context));
    else drawn.push(tree(group, context));
  }
  const placed = new Set(state.groups.flatMap((group) => group.nodes ?? []));
  const strangers = state.nodes.filter((node) => !node.role && !placed.has(node.address));
  if (strangers.length) drawn.push(row("Unknown nodes", strangers, context));
  const orphans = state.nodes.filter((node) => node.role === "sentinel" && !node.watched.length);
  if (orphans.length) drawn.push(row("Sentinels without a primary", orphans, context));
  return drawn.flat();
}

// Everything that the graphs show, as a key. They are drawn again only if it has changed.
export function shape(state, room, chosen) {
  const nodes = state.nodes.map((node) => [node.address, tone(node), role(node), node.of, node.linked, node.syncing,
    node.cluster?.moving, node.watched?.map((watched) => [watched.name, watched.primary, watched.flags]), node.lag_bytes > 0 ? bytes(node.lag_bytes) : 0]);
  return JSON.stringify([nodes, state.groups, state.colours, room, chosen]);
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
  else if (node.lag_bytes !== null && node.lag_bytes !== undefined) parts.push(`${bytes(node.lag_bytes)} behind`);
  else if (node.load && node.role === "primary") parts.push(`${counted(node.load.ops, "command")} per second`);
  return parts.join(", ");
}

// A node with its label. `offset` places the first line of the label; without it, the label is below the node.
function mark(address, [x, y], radius, context, { labelled = true, anchor = "middle", offset = [0, radius + 14], colour = null } = {}) {
  const node = context.nodes.get(address);
  const kind = node ? role(node) : "unknown";
  const state = node ? tone(node) : "unknown";
  const body = kind === "sentinel"
    ? s("rect", { class: "body", x: x - radius, y: y - radius, width: 2 * radius, height: 2 * radius, rx: radius * 0.3, transform: `rotate(45 ${x} ${y}) ` })
    : s("circle", { class: "body", cx: x, cy: y, r: radius });
  if (colour !== null) body.classList.add(`c${colour}`);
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
    lines.length ? s("text", { y: y + offset[1], "text-anchor": anchor, "aria-hidden": "true" },
      lines.map((line, index) => s("tspan", { x: x + offset[0], dy: index ? 13 : 0 }, line))) : null);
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
  const marks = nodes.map((node, index) => mark(node.address, [left + (index % columns) * cell, 24 + Math.floor(index / columns) * 72], 9, context, { colour: context.colours?.[node.address] ?? null }));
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

// The sizes of a ring: it shrinks as far as its labels need.
function sizes(group, shards, context) {
  const many = shards.length > (context.narrow ? 8 : 24);
  const [size, gap, step] = many ? [5, 16, 17] : context.narrow ? [9, 22, 32] : [11, 32, 46];
  const depth = Math.max(0, ...shards.map((shard) => shard.replicas.length));
  const label = many ? 0 : widest(shards.flatMap((shard) => [shard.primary, ...shard.replicas]).filter(Boolean), context);
  const around = gap + depth * step + size + label + 16;
  const outer = Math.min(154, Math.max(58, context.room / 2 - around));
  return { many, size, gap, step, label, outer, inner: outer - (outer < 100 ? 14 : 22) };
}

// The place of a label beside its node, so that it covers no other node of its shard.
function beside(angle, depth, size) {
  if (Math.abs(Math.sin(angle)) < 0.35) return { anchor: "start", offset: [size + 8, 4] };
  if (Math.abs(Math.cos(angle)) < 0.35) return { offset: [0, depth % 2 ? size + 14 : -size - 8] };
  const side = Math.sign(Math.sin(angle));
  return { anchor: side > 0 ? "start" : "end", offset: [side * (size + 6), 4] };
}

// The angle of each shard is the middle of its largest slot range. Shards that would overlap are moved apart.
function spread(shards, least) {
  const turn = (2 * Math.PI) / SLOTS;
  const spots = shards.map((shard, index) => {
    const largest = shard.slots.reduce((most, range) => (range[1] - range[0] > most[1] - most[0] ? range : most));
    return { shard, index, angle: turn * ((largest[0] + largest[1] + 1) / 2) };
  }).sort((a, b) => a.angle - b.angle);
  const enough = Math.min(((2 * Math.PI) / Math.max(spots.length, 1)) * 0.96, least);
  for (let round = 0; round < 40; round++) {
    for (let index = 0; index < spots.length && spots.length > 1; index++) {
      const next = spots[(index + 1) % spots.length];
      const distance = next.angle - spots[index].angle + (index + 1 === spots.length ? 2 * Math.PI : 0);
      if (distance < enough) {
        spots[index].angle -= (enough - distance) / 2;
        next.angle += (enough - distance) / 2;
      }
    }
  }
  return spots;
}

// A ring of slots. Each primary stands outside of it, at the middle of its largest slot range, with its replicas behind it.
function ring(group, context) {
  const shards = group.shards.filter((shard) => shard.slots.length);
  const empty = group.shards.filter((shard) => !shard.slots.length);
  const { many, size, gap, step, label, outer, inner } = sizes(group, shards, context);
  const turn = (slot) => (slot / SLOTS) * 2 * Math.PI;
  const arc = (from, to) => {
    const [a, b] = [turn(from), Math.min(turn(to), turn(from) + 2 * Math.PI - 0.0001)];
    const large = b - a > Math.PI ? 1 : 0;
    const [x1, y1] = at(a, outer), [x2, y2] = at(b, outer), [x3, y3] = at(b, inner), [x4, y4] = at(a, inner);
    return `M${x1},${y1}A${outer},${outer} 0 ${large} 1 ${x2},${y2}L${x3},${y3}A${inner},${inner} 0 ${large} 0 ${x4},${y4}Z`;
  };
  const arcs = [s("path", { class: "arc free", d: arc(0, SLOTS) })];
  const places = new Map();
  const lines = [];
  const marks = [];
  // The visible area: the ring, all nodes, and the labels beside them.
  const xs = [outer], ys = [-outer, outer];
  for (const { shard, index, angle } of spread(shards, many ? 0.2 : 0.5)) {
    const owned = shard.slots.reduce((sum, range) => sum + range[1] - range[0] + 1, 0);
    const words = `${context.short(shard.primary ?? shard.id)}: ${counted(owned, "slot")}`;
    const colour = context.colours?.[shard.primary] ?? index % COLOURS;
    for (const [first, last] of shard.slots) {
      arcs.push(s("path", { class: `arc ${shard.failed ? "failed" : `c${colour}`}`, d: arc(first, last + 1) }, s("title", {}, `${words} (${first}–${last})`)));
    }
    const chain = [shard.primary, ...shard.replicas].filter(Boolean);
    chain.forEach((address, depth) => {
      const place = at(angle, outer + gap + depth * step);
      places.set(address, { place, angle });
      const from = depth === 0 ? at(angle, outer) : places.get(chain[0]).place;
      const node = context.nodes.get(address);
      const broken = depth > 0 && (node?.state !== "up" || !node.linked);
      lines.push(s("path", { class: `link ${broken ? "bad" : ""}`, d: `M${from[0]},${from[1]}L${place[0]},${place[1]}` }));
      const radius = depth === 0 ? size + (many ? 1 : 2) : size - (many ? 1 : 2);
      const where = beside(angle, depth, size);
      marks.push(mark(address, place, radius, context, { labelled: !many, colour, ...where }));
      const reach = many ? size : where.anchor ? size + 8 + label : Math.max(label / 2, size);
      xs.push(Math.abs(place[0]) + reach);
      ys.push(place[1] - size - (many ? 0 : 14), place[1] + size + (many ? 0 : 26));
    });
  }
  for (const node of context.nodes.values()) {
    const moves = new Set((node.cluster?.moving ?? []).filter((open) => open.leaves && open.other).map((open) => open.other));
    for (const other of moves) {
      const [from, to] = [places.get(node.address), places.get(other)];
      if (!from || !to) continue;
      const [x1, y1] = at(from.angle, inner - 6), [x2, y2] = at(to.angle, inner - 6);
      lines.push(s("path", { class: "move", d: `M${x1},${y1}Q0,0 ${x2},${y2}` }));
    }
  }
  const wide = Math.max(...xs) + 8;
  const [top, bottom] = [Math.min(...ys) - 4, Math.max(...ys) + 4];
  const owned = shards.flatMap((shard) => shard.slots).reduce((sum, range) => sum + range[1] - range[0] + 1, 0);
  const said = owned !== SLOTS ? `of ${number(SLOTS)}` : outer < 100 ? "slots" : "slots, all assigned";
  const hub = [
    s("text", { class: "hub", "text-anchor": "middle", y: 2 }, number(owned)),
    s("text", { class: "sub", "text-anchor": "middle", y: 20 }, said),
  ];
  const replicas = group.shards.reduce((sum, shard) => sum + shard.replicas.length, 0);
  const rest = `${counted(shards.length, "shard")}, ${counted(replicas, "replica")}${empty.length ? `, ${empty.length} without slots` : ""}`;
  const drawn = [title("Cluster", rest), frame(`Cluster, ${rest}`, [2 * wide, bottom - top, -wide, top], context, !many, [s("g", { class: "ring" }, arcs), lines, marks, hub])];
  if (empty.length) {
    const addresses = empty.flatMap((shard) => [shard.primary, ...shard.replicas]).filter(Boolean);
    drawn.push(...row("Without slots", addresses.map((address) => context.nodes.get(address) ?? { address, state: "unknown" }), context));
  }
  return drawn;
}
