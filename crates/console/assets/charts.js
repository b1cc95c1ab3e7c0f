// Charts of figures over time. Each figure is a line; a gap means that it is unknown.

import { clock, h, moment, s } from "./dom.js";

const WIDTH = 600;
const HEIGHT = 116;
const EDGE = 12;
const DAY = 86400e3;

// Rounds up to 1, 2 or 5 times a power of ten; bytes in units of 1024.
function nice(value, isBytes) {
  let unit = 1;
  while (isBytes && value / unit >= 1024) unit *= 1024;
  const power = unit * 10 ** Math.floor(Math.log10(Math.max(value / unit, 1)));
  return [1, 2, 5, 10].map((factor) => factor * power).find((step) => step >= value) ?? power * 10;
}

// The parts of a line between its gaps, as lists of points.
function pieces(values, x, y) {
  const found = [];
  let piece = null;
  values.forEach((value, index) => {
    if (value === null) {
      piece = null;
      return;
    }
    if (!piece) found.push(piece = []);
    piece.push([x(index).toFixed(1), y(value).toFixed(1)]);
  });
  return found;
}

// A point without neighbours is drawn as a dot.
const line = (piece) => `M${piece.join("L")}h0`;

// Draws the figures that `lines` names. `most` is the end of the scale; without it, the scale fits the values, but ends at `least` or later.
export function chart(parent, figures, { name, lines, format, scale = 1, least = 10, most = null, isBytes = false, marks = [] }) {
  if (!parent.firstChild) build(parent, name, lines.length);
  const { area, strokes, grid, cursor, markers, top, start, middle, end, here, svg } = parent.parts;
  const series = lines.map((line) => figures[line].slice(-figures.samples).map((value) => (value === null ? null : value * scale)));
  const highest = Math.max(0, ...series.flat());
  const limit = most ?? nice(Math.max(highest * 1.05, least), isBytes);
  const count = series[0].length;
  const step = WIDTH / (figures.samples - 1);
  const x = (index) => WIDTH - (count - 1 - index) * step;
  const y = (value) => HEIGHT - EDGE - (value / limit) * (HEIGHT - 2 * EDGE);
  strokes.forEach((stroke, index) => stroke.setAttribute("d", pieces(series[index], x, y).map(line).join("")));
  area.setAttribute("d", pieces(series[0], x, y).map((piece) => `M${piece[0][0]},${y(0)}L${piece.join("L")}L${piece.at(-1)[0]},${y(0)}Z`).join(""));
  grid.setAttribute("d", `M0,${y(limit)}H${WIDTH}M0,${y(limit / 2)}H${WIDTH}M0,${y(0)}H${WIDTH}`);
  const place = (at) => WIDTH - ((figures.end - at) / figures.period) * step;
  markers.setAttribute("d", marks.map(place).filter((at) => at >= 0 && at <= WIDTH).map((at) => `M${at.toFixed(1)},6V${HEIGHT - EDGE}`).join(""));
  top.textContent = format(limit);
  const length = (figures.samples - 1) * figures.period;
  const time = (at) => (length > DAY / 2 ? moment(at) : clock(at).slice(0, figures.period < 60e3 ? 8 : 5));
  [start, middle, end].forEach((label, index) => (label.textContent = time(figures.end - length * (1 - index / 2))));
  parent.describe = (share) => {
    const index = Math.round(count - 1 - (1 - share) * (figures.samples - 1));
    const values = series.map((values) => values[index]);
    if (share === null || values[0] === undefined) {
      cursor.setAttribute("d", "");
      here.textContent = "";
      return;
    }
    const at = figures.end - (count - 1 - index) * figures.period;
    const said = values.map((value, line) => `${lines.length > 1 ? `${lines[line]} ` : ""}${value === null ? "unknown" : format(value)}`);
    cursor.setAttribute("d", `M${x(index)},6V${HEIGHT - EDGE}`);
    here.textContent = `${figures.end - at > DAY / 2 ? moment(at) : clock(at)}  ${said.join(", ")}`;
  };
  parent.describe(parent.share ?? null);
  const last = series[0].findLast((value) => value !== null);
  svg.setAttribute("aria-label", `${name}: ${last === undefined ? "unknown" : `now ${format(last)}, highest ${format(highest)}`}`);
}

function build(parent, name, lines) {
  const path = (kind) => s("path", { class: kind });
  const parts = { grid: path("grid"), area: path("area"), markers: path("mark"), cursor: path("cursor") };
  parts.strokes = Array.from({ length: lines }, (_, index) => path(index ? "line second" : "line"));
  parts.svg = s("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": name },
    parts.grid, parts.area, parts.strokes.toReversed(), parts.markers, parts.cursor);
  const label = (place) => h("span", { class: `label ${place}`, "aria-hidden": "true" });
  Object.assign(parts, { top: label("top"), start: label("start"), middle: label("middle"), end: label("end"), here: label("here") });
  parent.parts = parts;
  parent.append(parts.svg, parts.top, parts.start, parts.middle, parts.end, parts.here);
  parent.addEventListener("pointermove", (event) => {
    const box = parent.getBoundingClientRect();
    parent.share = Math.min(1, Math.max(0, (event.clientX - box.left) / box.width));
    parent.describe(parent.share);
  });
  parent.addEventListener("pointerleave", () => parent.describe((parent.share = null)));
}
