// Requests to the dashboard. Some need the token. The page asks for it once, and keeps it until it is closed.

import { h } from "./dom.js";
import { close, dialog, end, title } from "./dialog.js";

let token = "";

export const hasToken = () => token !== "";

async function send(path, options) {
  let answer;
  try {
    answer = await fetch(path, options);
  } catch {
    return { error: "The dashboard does not answer." };
  }
  const said = await answer.json().catch(() => ({ error: "The dashboard sent an invalid answer." }));
  return { ...said, status: answer.status };
}

export const get = (subject, query = {}) => send(`/api/${subject}?${new URLSearchParams(query)}`);

// Sends a request that needs the token. Returns null if the user enters none.
export async function post(subject, body) {
  let problem = null;
  while (token || await ask(problem)) {
    const answer = await send(`/api/${subject}`, {
      method: "POST", headers: { "Content-Type": "application/json", Authorization: `Bearer ${token}` }, body: JSON.stringify(body),
    });
    if (answer.status !== 401) return answer;
    token = "";
    problem = answer.error;
  }
  return null;
}

// Asks for the token. Returns whether the user has entered one.
function ask(problem) {
  return new Promise((resolve) => {
    const field = h("input", { type: "password", id: "token", autocomplete: "off", required: true });
    const form = h("form", { class: "inside-form" },
      h("label", {}, "Token", field), problem && h("p", { class: "bad", role: "alert" }, problem),
      end("Cancel", h("button", { class: "button primary", type: "submit" }, "Continue")));
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      token = field.value.trim();
      resolve(token !== "");
      close();
    });
    const element = dialog(title("Token required"),
      h("p", { class: "lead" }, "Enter the token that the dashboard printed at its start, or the value of QUORATE_DASHBOARD_TOKEN. The page keeps it until you close it."), form);
    element.addEventListener("close", () => resolve(false), { once: true });
    field.focus();
  });
}
