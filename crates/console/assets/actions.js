// Actions, if the dashboard allows them. The page shows the plan of each action, and the dashboard carries it out after a confirmation.

import { h } from "./dom.js";
import { close, dialog, end, refuse, title } from "./dialog.js";
import { post } from "./api.js";

// Shows the plan of an action.
export async function request(body) {
  const plan = await post("plan", body);
  if (!plan) return;
  if (plan.error) {
    refuse(plan.error);
    return;
  }
  const confirm = h("button", { class: "button danger", type: "button", id: "confirm" }, plan.steps.length === 1 ? "Carry out this step" : `Carry out these ${plan.steps.length} steps`);
  const problem = h("p", { class: "bad", role: "alert", hidden: true });
  confirm.addEventListener("click", async () => {
    confirm.disabled = true;
    const done = await post("perform", { plan: plan.plan });
    if (!done?.error) {
      close();
      return;
    }
    // While another action is running, the plan can be confirmed again later.
    problem.textContent = done.error;
    problem.hidden = false;
    confirm.disabled = false;
  });
  dialog(
    title(plan.title),
    h("p", { class: "lead" }, "The dashboard carries out these steps in this order. It stops at the first step that fails."),
    h("ol", { class: "steps plan", tabindex: "0", "aria-label": "Plan" }, plan.steps.map((step) => h("li", {}, h("span", { class: "what" }, step)))),
    plan.warnings.map((warning) => h("p", { class: "caution" }, warning)),
    problem, end("Cancel", confirm));
}

// The actions for one node.
export function of(node, state) {
  const button = (name, body) => h("button", { class: "button", type: "button", onclick: () => request(body) }, name);
  const buttons = [];
  for (const watched of node.watched ?? []) buttons.push(button(`Fail ${watched.name} over…`, { action: "failover", name: watched.name }));
  const hasReplica = state.nodes.some((other) => other.state === "up" && other.of === node.address);
  if (node.role === "primary" && hasReplica) buttons.push(button("Fail over…", { action: "failover", node: node.address }));
  if (node.part === "cluster node") {
    if (node.role === "replica" && node.state === "up") buttons.push(button("Promote…", { action: "promote", node: node.address }));
    buttons.push(button("Remove…", { action: "remove", node: node.address }));
  }
  return buttons.length ? buttons : [h("p", { class: "what" }, "There are no actions for this node.")];
}

// The actions for the whole deployment.
export function menu(state) {
  const choices = [];
  const names = new Set(state.nodes.flatMap((node) => (node.watched ?? []).map((watched) => watched.name)));
  for (const name of names) choices.push([`Fail ${name} over`, "The Sentinels promote one of its replicas.", { action: "failover", name }]);
  const cluster = state.groups.some((group) => group.kind === "cluster");
  if (cluster) choices.push(["Rebalance", "Every primary gets the same number of slots.", { action: "rebalance" }]);
  const field = h("input", { type: "text", id: "add-address", placeholder: "10.0.0.7:6379", autocomplete: "off", spellcheck: "false" });
  const add = cluster ? h("form", { class: "inside-form" }, h("label", {}, "Add a node to the cluster", field), h("div", { class: "end" }, h("button", { class: "button", type: "submit" }, "Plan…"))) : null;
  add?.addEventListener("submit", (event) => {
    event.preventDefault();
    request({ action: "add", node: field.value.trim() });
  });
  dialog(title("Actions"),
    choices.length || add ? h("p", { class: "lead" }, "Each action shows its plan first.") : h("p", { class: "lead" }, "There are no actions, because the dashboard has found no Sentinel and no cluster."),
    choices.map(([name, words, body]) => h("div", { class: "choice" }, h("button", { class: "button", type: "button", "data-action": body.action, onclick: () => request(body) }, `${name}…`), h("p", { class: "lead" }, words))),
    add, end("Close"));
}
