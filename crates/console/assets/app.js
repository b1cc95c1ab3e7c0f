// The page: follows the state that the dashboard streams, and draws what has changed in the open view.

import { by, bytes, h, isServer, number, plural, show, shorter } from "./dom.js";
import { dialog, end, title } from "./dialog.js";
import { graphs, shape } from "./graph.js";
import * as actions from "./actions.js";
import * as command from "./command.js";
import * as keys from "./keys.js";
import * as metrics from "./metrics.js";
import * as panels from "./panels.js";
import * as shard from "./shard.js";
import * as views from "./views.js";
import { clients, locks, slowlog } from "./lists.js";

// Each view begins when it is opened, and is drawn again with each state.
const VIEWS = { overview: { draw: overview }, metrics, slowlog, clients, locks, keys, command };

const recent = new metrics.Figures(draw);
let state = null;
let opened = null;
let chosen = null;
let filter = "";
let allProblems = false;
let allEvents = false;
let heard = 0;
let drawing = false;
// The element from which the drawer was opened, and whether the drawer still needs the focus.
let opener = null;
let isFresh = false;

function choose(address) {
  const isOpen = chosen === address;
  if (!isOpen) opener = document.activeElement;
  chosen = isOpen ? null : address;
  isFresh = !isOpen;
  draw();
  if (isOpen && opener?.isConnected) opener.focus();
}

function draw() {
  if (drawing || !state) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    render();
  });
}

function render() {
  const node = state.nodes.find((node) => node.address === chosen);
  if (!node) chosen = null;
  const verdict = by("verdict");
  verdict.dataset.verdict = state.verdict;
  if (verdict.textContent !== state.verdict) verdict.textContent = state.verdict;
  document.title = `${{ healthy: "", degraded: "▲ ", down: "■ ", unreachable: "■ " }[state.verdict]}Quorate`;
  totals();
  panels.problems(state, allProblems, () => {
    allProblems = !allProblems;
    draw();
  });
  panels.jobs(state, draw);
  panels.journals(state);
  panels.proxies(state);
  panels.balance(state, actions.request);
  by("actions").hidden = !state.actions;
  views.allow(state.actions);
  const view = VIEWS[views.open()];
  if (opened !== view) {
    opened = view;
    view.begin?.(state);
  }
  by("shard").hidden = !state.cluster || view !== VIEWS.overview;
  by("hosts").hidden = !state.shard;
  by("copies").hidden = by("shard").hidden || Boolean(state.shard);
  view.draw(state);
  panels.drawer(view === VIEWS.overview ? node : null, state, actions.of, () => choose(chosen));
  if (isFresh) by("drawer").querySelector("button")?.focus();
  isFresh = false;
}

function totals() {
  const live = state.nodes.filter((node) => node.state === "up");
  const servers = live.filter(isServer);
  const sum = (of) => servers.reduce((total, node) => total + of(node), 0);
  const nodes = live.length === state.nodes.length ? number(live.length) : `${number(live.length)} of ${number(state.nodes.length)}`;
  const ops = sum((node) => node.load.ops);
  const list = [[nodes, plural(state.nodes.length, "node")]];
  if (servers.length) list.push([number(ops), `${plural(ops, "command")}/s`], [bytes(sum((node) => node.load.memory)), "memory"]);
  if (state.keys) list.push([number(state.keys.count), `${plural(state.keys.count, "key")}${state.keys.current ? "" : ", last known"}`]);
  show(by("figures"), list, list.map(([value, name]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

function overview() {
  const short = shorter(state.nodes);
  if (state.cluster) shard.draw(state, short, chosen, choose);
  by("topology").hidden = Boolean(state.cluster) && state.groups.length === 1;
  if (!by("topology").hidden) picture(short);
  charts(short);
  panels.timeline(state, short, allEvents, () => {
    allEvents = !allEvents;
    draw();
  }, openStory, choose);
  panels.table(state, filter, chosen, choose, draw);
}

// The last five minutes of the chosen server, or of all together.
function charts(short) {
  const node = state.nodes.find((node) => node.address === chosen);
  recent.want("5m", node && isServer(node) ? chosen : null);
  if (!recent.data) return;
  for (const id of ["throughput", "latency", "lag"]) {
    const values = recent.draw(by(id), id, state.stories);
    const of = recent.node && h("span", {}, `${short(recent.node)} `);
    show(by(`${id}-now`), [values, recent.node], of, metrics.legend(id, values));
  }
}

function picture(short) {
  const parent = by("graphs");
  // Small changes of the width need no new picture.
  const room = Math.max(300, Math.floor(parent.clientWidth / 20) * 20);
  const focused = document.activeElement?.closest?.(".graph") ? document.activeElement.dataset.address : null;
  const empty = state.nodes.length ? null : h("p", { class: "empty" }, "No nodes have been found yet.");
  if (show(parent, shape(state, room, chosen), () => graphs(state, room, chosen, choose), empty) && focused) {
    parent.querySelector(`[data-address="${CSS.escape(focused)}"]`)?.focus();
  }
  by("topology-note").textContent = `seen from ${state.seeds.length > 3 ? `${state.seeds.length} nodes` : state.seeds.map(short).join(", ")}${state.full ? "; there are too many nodes to show all" : ""}`;
}

function openStory(number) {
  const story = state.stories.find((story) => story.number === number);
  if (!story) return;
  const explanations = state.nodes.flatMap((node) => (node.watched ?? [])
    .filter((watched) => watched.explanation.length && [story.from, story.to].includes(watched.primary))
    .map((watched) => [node.address, watched.explanation]));
  dialog(panels.story(story, explanations, shorter(state.nodes)), end("Close"));
}

function help() {
  const keys = [["1 … 7", "open a view"], ["/", "search or filter"], ["j  k", "next and previous node"], ["Enter", "open a node"], ["← →", "move between the nodes of a graph"], ["e", "go to the timeline"], ["a", "show the actions, if they are allowed"], ["t", "switch between dark and light"], ["Esc", "close the open node or dialog"]];
  dialog(title("Keys"), h("dl", { class: "facts" }, keys.map(([key, what]) => [h("dt", {}, h("kbd", {}, key)), h("dd", {}, what)])), end("Close"));
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  try {
    localStorage.setItem("theme", theme);
  } catch { /* The browser may refuse to store data. */ }
}

function begin() {
  const dark = matchMedia("(prefers-color-scheme: dark)");
  let kept = null;
  try {
    kept = localStorage.getItem("theme");
  } catch { /* The browser may refuse to store data. */ }
  document.documentElement.dataset.theme = kept ?? (dark.matches ? "dark" : "light");
  const toggle = () => setTheme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  by("theme").addEventListener("click", toggle);
  by("help").addEventListener("click", help);
  by("actions").addEventListener("click", () => actions.menu(state));
  by("filter").addEventListener("input", (event) => {
    filter = event.target.value;
    draw();
  });
  // A closed dialog keeps no plan and no token.
  by("dialog").addEventListener("close", (event) => event.target.open || event.target.replaceChildren());
  new ResizeObserver(draw).observe(by("graphs"));
  metrics.prepare(draw);
  views.follow(draw);
  document.addEventListener("keydown", (event) => press(event, toggle));
}

function press(event, toggle) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "Escape" && !by("dialog").open) {
    if (document.activeElement === by("filter") && filter) {
      by("filter").value = filter = "";
      draw();
    } else if (chosen) choose(chosen);
    else document.activeElement?.blur?.();
    return;
  }
  if (event.target.matches("input, select") || by("dialog").open) return;
  const step = { j: 1, k: -1 }[event.key];
  if (step) move(step);
  else if (event.key >= "1" && event.key <= "7") views.choose(Number(event.key));
  else if (event.key === "/") document.querySelector(".view:not([hidden]) input[type=search]")?.focus();
  else if (event.key === "e") by("timeline").focus();
  else if (event.key === "t") toggle();
  else if (event.key === "?") help();
  else if (event.key === "a" && state?.actions) actions.menu(state);
  else return;
  event.preventDefault();
}

function move(step) {
  const rows = [...by("table").tBodies[0]?.rows ?? []];
  if (!rows.length) return;
  const here = rows.indexOf(document.activeElement);
  const next = rows[here < 0 ? 0 : Math.min(rows.length - 1, Math.max(0, here + step))];
  rows.forEach((row) => (row.tabIndex = row === next ? 0 : -1));
  next.focus();
}

function pulse(how, words) {
  by("pulse").dataset.state = how;
  if (by("pulse-text").textContent !== words) by("pulse-text").textContent = words;
}

function follow() {
  const source = new EventSource("/api/stream");
  source.addEventListener("message", (event) => {
    state = JSON.parse(event.data);
    heard = performance.now();
    pulse("live", "live");
    draw();
  });
  source.addEventListener("error", () => pulse("lost", "reconnecting"));
  setInterval(() => {
    if (heard && performance.now() - heard > 4000) pulse("lost", "no updates");
  }, 1000);
}

begin();
follow();
