// The dialog of the page. There is one; a new content replaces the old one.

import { by, h } from "./dom.js";

export function dialog(...children) {
  const element = by("dialog");
  element.replaceChildren(h("div", { class: "inside" }, children));
  if (!element.open) element.showModal();
  return element;
}

export const close = () => by("dialog").close();

export const title = (text) => h("h2", { id: "dialog-title" }, text);

// The buttons below a dialog. The first one closes it.
export const end = (name, ...buttons) => h("div", { class: "end" }, h("button", { class: "button", type: "button", onclick: close }, name), buttons);

export function refuse(error) {
  dialog(title("This did not work"), h("p", { class: "lead" }, error), end("Close"));
}
