// The command line. The dashboard runs each command on a connection of its own, and says which ones need a confirmation.

import { by, duration, h, offer, wholeCluster } from "./dom.js";
import { close, dialog, end, title } from "./dialog.js";
import { post } from "./api.js";

// The number of replies to keep on the page, and of commands to remember.
const MOST = 50;

const typed = [];
let recalled = 0;

export function begin() {
  const line = by("command-text");
  if (!line.isReady) {
    line.isReady = true;
    by("command-form").addEventListener("submit", (event) => {
      event.preventDefault();
      if (line.value.trim()) run(line.value.trim());
    });
    line.addEventListener("keydown", (event) => {
      const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
      if (!step) return;
      event.preventDefault();
      recalled = Math.min(typed.length, Math.max(0, recalled + step));
      line.value = typed[recalled] ?? "";
    });
  }
  line.focus();
}

export function draw(state) {
  offer(by("command-node"), state.nodes.filter((node) => node.state === "up"), wholeCluster(state.nodes));
}

async function run(line) {
  const body = { node: by("command-node").value, db: Number(by("command-db").value) || 0, line };
  const button = by("command-form").querySelector("button");
  button.disabled = true;
  let answer = await post("command", body);
  if (answer?.confirm) answer = await confirmed(body, answer.confirm) ? await post("command", { ...body, confirmed: true }) : null;
  button.disabled = false;
  by("command-text").focus();
  // The command stays in its field if the user has cancelled it.
  if (!answer) return;
  typed.push(line);
  if (typed.length > MOST) typed.shift();
  recalled = typed.length;
  by("command-text").value = "";
  const replies = by("replies");
  replies.append(h("li", {}, h("p", { class: "asked" }, h("span", { class: "where" }, answer.node ?? body.node), h("code", {}, line),
    answer.took === undefined ? null : h("span", { class: "took" }, duration(answer.took * 1000))), h("pre", { class: answer.error || answer.failed ? "bad" : "" }, answer.error ?? answer.text)));
  while (replies.children.length > MOST) replies.firstChild.remove();
  replies.scrollTop = replies.scrollHeight;
}

// Asks whether to run a dangerous command.
function confirmed(body, consequence) {
  return new Promise((resolve) => {
    const run = h("button", { class: "button danger", type: "button", id: "run", onclick: () => {
      resolve(true);
      close();
    } }, "Run it");
    const element = dialog(title(`Run this command on ${body.node || "the whole cluster"}?`), h("pre", { class: "code" }, body.line), h("p", { class: "caution" }, consequence), end("Cancel", run));
    element.addEventListener("close", () => resolve(false), { once: true });
  });
}
