// The views of the page. The address of the page names the open one, so that it can be kept and shared.

import { by } from "./dom.js";

const VIEWS = ["overview", "metrics", "slowlog", "clients", "locks", "keys", "command"];
// These need the token, so a dashboard without actions has none of them.
const TRUSTED = ["keys", "command"];

let current = "overview";

export const open = () => current;

const link = (view) => by("views").querySelector(`[href="#${view}"]`);

// Opens the view that the address names. Other names lead to a place within the open view.
function turn() {
  const name = location.hash.slice(1) || "overview";
  if (VIEWS.includes(name)) current = name;
  for (const view of VIEWS) {
    by(`view-${view}`).hidden = view !== current;
    if (view === current) link(view).setAttribute("aria-current", "page");
    else link(view).removeAttribute("aria-current");
  }
  link(current).scrollIntoView({ block: "nearest", inline: "nearest" });
}

export function follow(changed) {
  addEventListener("hashchange", () => {
    turn();
    changed();
  });
  turn();
}

export function allow(actions) {
  for (const view of TRUSTED) link(view).hidden = !actions;
  if (!actions && TRUSTED.includes(current)) location.hash = "";
}

// Opens the view with this number, from 1.
export function choose(number) {
  const view = VIEWS[number - 1];
  if (view && !link(view).hidden) location.hash = view;
}
