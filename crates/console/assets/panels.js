// The parts with text: problems, running actions, the table of nodes, the timeline, one node, and the steps of a failover.

import { by, bytes, clock, counted, dated, duration, h, label, number, percent, reason, role, shorten, show, span, tone } from "./dom.js";

const SHOWN = 5;

export function problems(state, all, toggle) {
  const found = [...state.problems, ...(state.warnings ?? []).map((warning) => ({ ...warning, verdict: "warning" }))];
  const list = all ? found : found.slice(0, SHOWN);
  const parent = by("problems");
  parent.hidden = !found.length;
  const rest = found.length - SHOWN;
  const where = (address) => label(state.nodes.find((node) => node.address === address) ?? { address: address ?? "deployment" });
  show(parent, [list, all, rest], list.map((problem) => h("div", { class: "problem" },
    h("span", { class: `tag ${problem.verdict}` }, problem.verdict),
    h("span", { class: "where" }, where(problem.node)),
    h("span", { class: "what" }, problem.text))),
    rest > 0 && h("div", { class: "problem more" }, h("button", { class: "link-button", type: "button", onclick: toggle }, all ? "Show fewer" : `Show ${rest} more`)));
}

// The age of each backup and the lag of each link, and why they grow.
export function journals(state) {
  const all = state.journals ?? [];
  by("journals").hidden = !all.length;
  by("journals-note").textContent = state.read_only ? `read-only: ${state.read_only}` : "";
  show(by("journals-list"), all, all.map((one) => [h("dt", {}, `${one.kind} ${one.name}`), h("dd", { class: one.stalled && "bad" }, one.summary)]));
}

export function proxies(state) {
  const all = state.proxies ?? [];
  by("proxies").hidden = !all.length;
  show(by("proxies-list"), all, all.map((one) => [
    h("dt", {}, `${one.name}, Quorate ${one.version}`),
    h("dd", { class: one.problem && "bad" }, one.problem ?? counted(one.clients, "client")),
  ]));
}

const isCoordinator = (report) => !["coordinated", "no-coordinator"].includes(report.state);

// The automatic balance, as its coordinator reports it. `request` plans an action.
export function balance(state, request) {
  const reports = state.nodes.filter((node) => node.state === "up").map((node) => node.cluster?.balance).filter(Boolean);
  const report = reports.find(isCoordinator) ?? reports[0];
  by("balance").hidden = !report;
  if (!report) return;
  by("balance-state").textContent = isCoordinator(report) ? report.state : "unknown";
  const idle = isCoordinator(report) ? "No change is planned." : "No node that coordinates the balance has answered.";
  const limit = (kind) => `${report.forbidden.includes(kind) ? "Allow" : "Forbid"} ${kind}`;
  const orders = state.actions ? [report.state === "paused" ? "Resume" : "Pause", limit("slots"), limit("replicas")] : [];
  const button = (name) => h("button", { class: "button", type: "button", onclick: () => request({ action: "balance", order: name.toLowerCase() }) }, `${name}…`);
  show(by("balance-plan"), [report, orders],
    h("p", {}, report.change ? `Now: ${report.change}.` : report.next ? `Next: ${report.next}.` : idle),
    report.forbidden.map((kind) => h("p", {}, `Moves of ${kind} are forbidden.`)),
    orders.map(button));
}

// The numbers of finished jobs that the user has closed. A reload keeps them closed.
const closed = new Set();
try {
  JSON.parse(sessionStorage.getItem("closed") ?? "[]").forEach((job) => closed.add(job));
} catch { /* The browser may refuse to store data. */ }

function closeJob(job, redraw) {
  closed.add(job);
  try {
    sessionStorage.setItem("closed", JSON.stringify([...closed]));
  } catch { /* The browser may refuse to store data. */ }
  redraw();
}

export function jobs(state, redraw) {
  const parent = by("jobs");
  const open = state.jobs.filter((job) => !closed.has(job.job));
  parent.hidden = !open.length;
  show(parent, open, open.toReversed().map((job) => {
    const share = job.part[1] ? job.part[0] / job.part[1] : 0;
    const step = job.steps[Math.min(job.done, job.steps.length - 1)];
    const count = job.part[1] ? `: ${number(job.part[0])} of ${number(job.part[1])}` : "";
    const words = { running: `${step}${count}${job.note ? `, ${job.note}` : ""}`, done: "Done.", failed: `Stopped: ${job.error}` };
    return h("div", { class: `job ${job.state}`, "data-job": job.job, "data-state": job.state },
      h("h3", {}, job.title, h("span", {}, `step ${Math.min(job.done + 1, job.steps.length)} of ${job.steps.length}`),
        job.state !== "running" && h("button", { class: "button ghost close", type: "button", "aria-label": `Close: ${job.title}`, onclick: () => closeJob(job.job, redraw) }, "✕")),
      h("progress", { max: job.steps.length, value: job.state === "done" ? job.steps.length : job.done + share, "aria-label": job.title }),
      h("p", { class: "said" }, words[job.state]));
  }));
}

// A figure of a node. That of a node that doesn't answer is old, and marked as such.
function figure(node, text) {
  if (node.state !== "down" || !node.role) return text;
  return h("span", { class: "old", title: `before ${clock(node.since)}` }, h("span", { class: "hidden" }, "old: "), text);
}

const isData = (node) => node.load && node.role !== "sentinel";

function stateOf(node) {
  if (node.state === "down") return `down since ${clock(node.since)}: ${node.fault}`;
  return node.state === "up" ? reason(node) ?? "up" : "not asked yet";
}

const COLUMNS = [
  { name: "Node", of: (node) => node.address, cell: (node) => h("span", { class: "name", title: node.address }, label(node)) },
  { name: "State", of: (node) => `${tone(node)} ${stateOf(node)}`, cell: (node) => h("span", { class: "state" }, stateOf(node)) },
  { name: "Role", of: (node) => role(node), cell: (node) => figure(node, role(node)) },
  { name: "Program", optional: true, of: (node) => `${node.make} ${node.version}`, cell: (node) => (node.make ? `${node.make} ${node.version}` : "–") },
  { name: "Follows", optional: true, of: (node) => node.of ?? "", cell: (node) => h("span", { class: "name" }, node.of ?? "–") },
  { name: "Ops/s", number: true, of: (node) => node.load?.ops ?? -1, cell: (node) => (isData(node) ? figure(node, number(node.load.ops)) : "–") },
  { name: "p99", number: true, optional: true, of: (node) => node.recent?.p99 ?? -1, cell: (node) => (node.recent?.p99 ? figure(node, duration(node.recent.p99)) : "–") },
  { name: "CPU", number: true, optional: true, of: (node) => node.recent?.cores ?? -1, cell: (node) => (isData(node) && node.recent ? figure(node, percent(node.recent.cores * 100)) : "–") },
  { name: "Lag", number: true, of: (node) => node.lag_bytes ?? -1, cell: (node) => bytes(node.lag_bytes) },
  { name: "Keys", number: true, of: (node) => node.load?.keys ?? -1, cell: (node) => (isData(node) ? figure(node, number(node.load.keys)) : "–") },
  { name: "Memory", number: true, of: (node) => node.load?.memory ?? -1, cell: (node) => (node.load?.memory ? figure(node, bytes(node.load.memory)) : "–") },
  { name: "Clients", number: true, optional: true, of: (node) => node.load?.clients ?? -1, cell: (node) => (node.load ? figure(node, number(node.load.clients)) : "–") },
  { name: "Slots", number: true, optional: true, of: (node) => node.cluster?.slots ?? -1, cell: (node) => (node.cluster?.slots ? figure(node, number(node.cluster.slots)) : "–") },
];

export const order = { column: 0, down: false };

export function sorted(state, filter) {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const text = (node) => `${label(node)} ${role(node)} ${tone(node)} ${node.make ?? ""} ${node.version ?? ""} ${node.of ?? ""}`.toLowerCase();
  const nodes = state.nodes.filter((node) => words.every((word) => text(node).includes(word)));
  const of = COLUMNS[order.column].of;
  const sign = order.down ? -1 : 1;
  return nodes.sort((a, b) => {
    const [x, y] = [of(a), of(b)];
    const less = typeof x === "number" ? x - y : String(x).localeCompare(String(y), "en", { numeric: true });
    return sign * less || a.address.localeCompare(b.address, "en", { numeric: true });
  });
}

export function table(state, filter, chosen, choose, redraw) {
  const nodes = sorted(state, filter);
  const parent = by("table");
  if (!parent.tHead) {
    parent.append(h("caption", { class: "hidden" }, "All nodes"), h("thead", {}, h("tr", {}, COLUMNS.map((column, index) => h("th", {
      scope: "col", class: `${column.number ? "number" : ""} ${column.optional ? "optional" : ""}`,
    }, h("button", {
      type: "button",
      onclick: () => {
        if (order.column === index) order.down = !order.down;
        else Object.assign(order, { column: index, down: Boolean(column.number) });
        redraw();
      },
    }, column.name))))), h("tbody"));
  }
  [...parent.tHead.rows[0].cells].forEach((cell, index) => {
    if (index === order.column) cell.setAttribute("aria-sort", order.down ? "descending" : "ascending");
    else cell.removeAttribute("aria-sort");
  });
  const body = parent.tBodies[0];
  const rows = new Map([...body.rows].map((row) => [row.dataset.address, row]));
  const wanted = nodes.map((node) => {
    let row = rows.get(node.address);
    if (!row) {
      row = h("tr", {
        "data-address": node.address, tabindex: "-1", onclick: () => choose(node.address),
        onkeydown: (event) => event.key === "Enter" && choose(node.address),
      }, COLUMNS.map((column) => h("td", { class: `${column.number ? "number" : ""} ${column.optional ? "optional" : ""}` })));
    }
    row.className = `${tone(node)} ${chosen === node.address ? "chosen" : ""}`;
    COLUMNS.forEach((column, index) => show(row.cells[index], `${node.since} ${column.of(node)}`, () => column.cell(node)));
    return row;
  });
  if (wanted.length !== body.rows.length || wanted.some((row, index) => body.rows[index] !== row)) body.replaceChildren(...wanted);
  if (wanted.length && !wanted.some((row) => row.tabIndex === 0)) wanted[0].tabIndex = 0;
}

// Joins consecutive events with the same text within 5 s into one line.
function folded(events) {
  const lines = [];
  for (const event of events) {
    const last = lines.at(-1);
    if (last && last.text === event.text && event.at - last.at < 5000 && event.kind !== "promoted") last.count += 1;
    else lines.push({ ...event, count: 1 });
  }
  return lines.reverse();
}

// The steps of a failover are part of its story. Other announcements of Sentinels are details.
const isShort = (event, stories) => stories.has(event.number) || (!event.detail && !stories.has(event.story));

export function timeline(state, short, all, toggle, open, choose) {
  const stories = new Map(state.stories.map((story) => [story.number, story]));
  const events = all ? state.events : state.events.filter((event) => isShort(event, stories));
  const lines = folded(events);
  const rest = state.events.length - events.length;
  show(by("timeline-note"), [all, rest], (all || rest > 0) && h("button", { class: "link-button", type: "button", id: "timeline-all", onclick: toggle }, all ? "Show fewer events" : `Show all ${state.events.length} events`));
  show(by("timeline"), [lines.map((line) => [line.number, line.count]), state.stories.map((story) => [story.number, story.summary])], lines.length ? lines.map((line) => {
    const story = stories.get(line.number);
    const who = line.node && h("button", { class: "link-button who", type: "button", onclick: () => choose(line.node) }, short(line.node));
    const what = story
      ? h("div", { class: "what" }, h("span", { class: "summary" }, shorten(story.summary, short)), h("button", { class: "link-button explain", type: "button", onclick: () => open(story.number) }, "Explain"))
      : h("div", { class: "what" }, who, " ", shorten(line.text, short), line.count > 1 && h("span", { class: "count" }, `  ×${line.count}`));
    return h("li", { class: `event ${line.tone} ${story ? "story" : ""}`, "data-kind": line.kind },
      h("time", { datetime: new Date(line.at).toISOString() }, dated(line.at)), h("span", { class: "bead", "aria-hidden": "true" }), what);
  }) : h("li", { class: "empty" }, "No events yet."));
}

export function drawer(node, state, act, close) {
  const parent = by("drawer");
  parent.hidden = !node;
  if (!node) return;
  const facts = [];
  const fact = (name, value) => value !== null && value !== undefined && value !== "" && facts.push([name, value]);
  fact("Program", node.make && `${node.make} ${node.version}`);
  fact("Zone", node.zone);
  fact("Running for", node.uptime && span(node.uptime));
  if (node.load && node.role !== "sentinel") {
    fact("Commands per second", number(node.load.ops));
    fact("Input, output", `${bytes(node.load.input)}/s, ${bytes(node.load.output)}/s`);
    fact("Keys", number(node.load.keys));
    fact("Memory", bytes(node.load.memory) + (node.load.max_memory ? ` of ${bytes(node.load.max_memory)}` : ""));
    const asked = node.load.hits + node.load.misses;
    fact("Hit rate since the start", asked ? percent((100 * node.load.hits) / asked) : null);
    fact("Latency", node.recent?.p99 ? `p50 ${duration(node.recent.p50)}, p99 ${duration(node.recent.p99)}` : null);
    fact("CPU", node.recent ? `${percent(node.recent.cores * 100)} of a core` : null);
    fact("Evicted", node.load.evicted ? number(node.load.evicted) : null);
    fact("Offset", number(node.offset));
  }
  fact("Clients", node.load && `${number(node.load.clients)}${node.load.blocked ? `, ${number(node.load.blocked)} blocked` : ""}`);
  fact("Sync set", node.sync_members && `${counted(node.sync_members, "server")}${node.sync_lagging ? `, ${node.sync_lagging} lagging` : ""}`);
  fact("Replies wait", node.recent?.reply_delay ? `${duration(node.recent.reply_delay)} on average` : null);
  fact("Follows", node.of);
  fact("Lag", node.lag_bytes !== null && node.lag_bytes !== undefined ? `${bytes(node.lag_bytes)}, acknowledged ${node.lag_seconds} s ago` : null);
  if (node.cluster) {
    fact("Node ID", node.cluster.id);
    fact("Slots", number(node.cluster.slots ?? 0));
    fact("Epoch", `${node.cluster.config_epoch} (cluster: ${node.cluster.epoch})`);
    fact("Slots being moved", node.cluster.moving.length ? number(node.cluster.moving.length) : null);
  }
  const state_ = node.state === "down" ? h("p", { class: "bad" }, `${node.fault}, since ${clock(node.since)}`) : null;
  const isOld = node.state === "down" && facts.length > 0;
  // The figures change every second. The focus and open parts stay.
  const places = () => [...parent.querySelectorAll("button, summary, pre")];
  const focused = places().indexOf(document.activeElement);
  const unfolded = [...parent.querySelectorAll("details")].map((part) => part.open);
  const problems = state.problems.filter((problem) => problem.node === node.address);
  const isNew = show(parent, [node, problems, state.actions],
    h("header", {}, h("div", {}, h("h2", {}, label(node)), h("p", { class: "what" }, node.role ? `${node.role}${node.part === "cluster node" ? " in a cluster" : ""}` : "unknown node"), state_),
      h("button", { class: "button ghost", type: "button", "aria-label": "Close", onclick: close }, "✕")),
    node.state === "up" && problems.map((problem) => h("p", { class: "bad" }, problem.text)),
    isOld ? h("p", { class: "caution" }, `These are its last figures, from before ${clock(node.since)}.`) : null,
    facts.length ? h("dl", { class: `facts ${isOld ? "old" : ""}` }, facts.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])) : null,
    (node.watched ?? []).map((watched) => h("section", {},
      h("h3", {}, watched.name),
      h("dl", { class: "facts" }, h("dt", {}, "Primary"), h("dd", { class: "mono" }, watched.primary), h("dt", {}, "State"), h("dd", {}, watched.flags.filter((flag) => flag !== "master").join(", ") || "up"),
        h("dt", {}, "Quorum"), h("dd", {}, watched.quorum), h("dt", {}, "Configuration epoch"), h("dd", {}, watched.epoch)),
      watched.refusal ? h("p", { class: "bad" }, watched.refusal) : null,
      watched.explanation.length ? h("details", {}, h("summary", {}, "Explanation of the last failover"), h("pre", { tabindex: "0" }, watched.explanation.join("\n"))) : null)),
    state.actions ? h("div", { class: "row" }, act(node, state)) : null);
  if (!isNew) return;
  parent.querySelectorAll("details").forEach((part, index) => (part.open = Boolean(unfolded[index])));
  places()[focused]?.focus();
}

// Where the time of a failover went.
function phases(all) {
  const total = all.reduce((sum, phase) => sum + phase.millis, 0);
  return total > 0 && h("dl", { class: "phases", "aria-label": "Time of each phase" }, all.map((phase) => [
    h("dt", {}, phase.name),
    h("dd", { class: "gauge" }, h("progress", { max: total, value: phase.millis, "aria-hidden": "true" })),
    h("dd", {}, `${(phase.millis / 1000).toFixed(3)} s`),
  ]));
}

export function story(story, explanations, short) {
  const start = story.began;
  return [
    h("h2", { id: "dialog-title" }, "Course of the failover"),
    story.sentences[0] !== `${story.summary}.` && h("p", { class: "lead" }, shorten(story.summary, short)),
    phases(story.phases),
    h("ol", { class: "sentences" }, story.sentences.map((sentence) => h("li", {}, shorten(sentence, short)))),
    h("details", {}, h("summary", {}, story.steps.length === 1 ? "The event behind this" : `The ${story.steps.length} events behind this`),
      h("ol", { class: "steps", tabindex: "0", "aria-label": "Steps" }, story.steps.map((step) => h("li", { class: step.milestone ? "milestone" : "" },
        h("span", { class: "when" }, `+${((step.at - start) / 1000).toFixed(3)} s`),
        h("span", { class: "what" }, step.node ? h("span", { class: "who" }, `${short(step.node)}  `) : null, step.text))))),
    explanations.map(([address, lines]) => h("details", {}, h("summary", {}, `Log of the Sentinel ${short(address)}`), h("pre", { tabindex: "0", class: "mono" }, lines.join("\n")))),
  ];
}
