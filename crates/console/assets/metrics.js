// The figures of the dashboard: throughput, latency, hit rate, CPU, memory and replication lag, over minutes, hours and days.

import { by, bytes, duration, h, isServer, number, offer, percent, show, shorter } from "./dom.js";
import { chart } from "./charts.js";
import { get } from "./api.js";

const RANGES = [["5m", "5 min"], ["1h", "1 h"], ["6h", "6 h"], ["24h", "24 h"], ["7d", "7 days"]];

// How the figures of the dashboard are drawn. Latencies are in µs.
export const CHARTS = {
  throughput: { name: "Throughput", lines: ["ops"], format: (value) => `${number(Math.round(value))}/s` },
  latency: { name: "Latency", lines: ["p99", "p50"], format: duration, least: 100 },
  hits: { name: "Hit rate", lines: ["hit_rate"], format: percent, scale: 100, most: 100 },
  cpu: { name: "CPU", lines: ["cores"], format: percent, scale: 100, least: 10 },
  memory: { name: "Memory", lines: ["memory"], format: bytes, isBytes: true },
  lag: { name: "Replication lag", lines: ["lag"], format: bytes, isBytes: true, least: 100 },
};

// The figures of one range, and of one node or all. They are fetched again when there are new ones.
export class Figures {
  constructor(redraw) {
    Object.assign(this, { redraw, key: null, data: null, node: null, at: -Infinity, isBusy: false });
  }

  async want(range, node) {
    const key = `${range} ${node ?? ""}`;
    const age = performance.now() - this.at;
    if (this.isBusy || (key === this.key && age < Math.min(this.data?.period ?? 1000, 10_000) * 0.9)) return;
    this.isBusy = true;
    const answer = await get("figures", node ? { range, node } : { range });
    Object.assign(this, { key, node, data: answer.error ? null : answer, at: performance.now(), isBusy: false });
    this.redraw();
  }

  // Draws a chart, and returns its last values as text.
  draw(parent, id, stories) {
    const options = CHARTS[id];
    chart(parent, this.data, { ...options, marks: stories.map((story) => story.at) });
    return options.lines.map((line) => {
      const value = this.data[line].at(-1) ?? null;
      return value === null ? "–" : options.format(value * (options.scale ?? 1));
    });
  }
}

// The note beside the title of a chart: its last value, or a legend if there are two lines.
export function legend(id, values) {
  if (values.length === 1) return values[0];
  return values.map((value, index) => h("span", { class: `key ${index ? "second" : ""}` }, `${CHARTS[id].lines[index]} ${value}`));
}

// The range that the user has chosen.
let chosen = null;
let figures = null;

// Fills the view, once.
export function prepare(redraw) {
  figures = new Figures(redraw);
  by("ranges").append(...RANGES.map(([name, words]) => h("label", {},
    h("input", { type: "radio", name: "range", value: name, onclick: () => {
      chosen = name;
      redraw();
    } }), h("span", {}, words))));
  by("metrics-node").addEventListener("change", redraw);
  by("charts").append(...Object.entries(CHARTS).map(([id, { name }]) => h("section", { class: "card", "aria-labelledby": `chart-${id}` },
    h("header", {}, h("h2", { id: `chart-${id}` }, name), h("p", { class: "note", id: `note-${id}` })), h("div", { class: "chart tall", id: `draw-${id}` }))));
}

export function draw(state) {
  offer(by("metrics-node"), state.nodes.filter(isServer), "All servers");
  const node = by("metrics-node").value || null;
  // The dashboard takes a sample each second. Before it has half an hour of them, the chart of an hour would be mostly empty.
  const range = chosen ?? (state.samples < 1800 ? "5m" : "1h");
  by("ranges").querySelector(`[value="${range}"]`).checked = true;
  figures.want(range, node);
  if (!figures.data) return;
  const short = shorter(state.nodes);
  for (const id of Object.keys(CHARTS)) {
    const values = figures.draw(by(`draw-${id}`), id, state.stories);
    show(by(`note-${id}`), values, legend(id, values));
  }
  by("metrics-note").textContent = figures.node
    ? `figures of ${short(figures.node)}`
    : "all servers together; CPU and lag are those of the busiest one";
}
