// The first screen of a cluster with one shard: the answers that an operator wants first, and a card for each host.

import { by, bytes, clock, dated, h, shorten, show, span, tone } from "./dom.js";

export function draw(state, short, chosen, choose) {
  const shard = state.shard;
  const answers = [leader(state, shard, short), survival(shard, short), backup(state), standby(state)];
  show(by("answers"), answers, answers.map((answer) => h("div", { id: answer.id, class: "answer" },
    h("dt", {}, answer.title),
    h("dd", { class: `word tone-${answer.tone}` }, answer.word),
    h("dd", { class: "why" }, answer.why))));

  const nodes = state.nodes.toSorted((a, b) => nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));
  const parent = by("hosts");
  // The buttons stay while their figures change, so they keep the focus.
  show(parent, nodes.map((node) => node.address), nodes.map((node) => h("button", {
    type: "button", "data-address": node.address, onclick: () => choose(node.address),
  })));
  for (const [index, node] of nodes.entries()) {
    const card = parent.children[index];
    const part = partOf(node, shard);
    card.className = `card host ${tone(node)}`;
    card.dataset.part = part;
    card.setAttribute("aria-expanded", chosen === node.address);
    const isMember = shard.in_sync_set[node.address];
    show(card, [node, part, isMember], () => host(node, part, isMember));
  }
}

const nameOf = (node) => node.name ?? node.address;

// A former primary that is cut off may still call itself one, so the cluster's view counts.
function partOf(node, shard) {
  if (node.state !== "up") return node.state;
  if (node.address === shard.primary) return "primary";
  return shard.replicas.includes(node.address) ? "replica" : "no copy";
}

function leader(state, shard, short) {
  const answer = { id: "leader", title: "Primary" };
  const primary = state.nodes.find((node) => node.address === shard.primary);
  if (primary?.state !== "up") return { ...answer, tone: "bad", word: "None", why: "No primary answers." };
  const word = nameOf(primary);
  if (state.verdict === "down") return { ...answer, tone: "bad", word, why: "Writes may fail; see the problems." };
  const sentences = [primary.sync_members ? `Sync set of ${primary.sync_members}.` : "Writes wait for no replica."];
  const failover = state.stories.at(-1);
  if (failover?.to === primary.address) sentences.push(`Took over from ${short(failover.from)} at ${dated(failover.at)}.`);
  return { ...answer, tone: "plain", word, why: sentences.join(" ") };
}

function survival(shard, short) {
  const answer = { id: "survival", title: "Survives one more failure" };
  const why = shorten(`${shard.reason[0].toUpperCase()}${shard.reason.slice(1)}.`, short);
  if (shard.survives === null) return { ...answer, tone: "warning", word: "Not certain", why };
  return shard.survives ? { ...answer, tone: "good", word: "Yes", why } : { ...answer, tone: "bad", word: "No", why };
}

function backup(state) {
  const all = state.journals.filter((journal) => journal.kind === "backup");
  return { id: "backup", title: "Backup", ...worst(all, "old", "quorate backup --help") };
}

function standby(state) {
  const all = state.journals.filter((journal) => journal.kind !== "backup");
  const title = all.some((journal) => journal.kind === "standby") ? "Standby (this site)" : "Standby";
  return { id: "standby", title, ...worst(all, "behind", "quorate link --help") };
}

const isTroubled = (journal) => journal.stalled || journal.problem !== null || journal.lag_seconds === null;

function worst(journals, adjective, command) {
  const [journal] = journals.toSorted((a, b) => b.stalled - a.stalled || isTroubled(b) - isTroubled(a) || b.lag_seconds - a.lag_seconds);
  if (!journal) return { tone: "none", word: "None known", why: `See ${command}.` };
  const lag = journal.lag_seconds;
  const word = lag === null ? "Unknown" : `${lag < 10 ? `${lag.toFixed(1)} s` : span(lag)} ${adjective}`;
  if (isTroubled(journal)) return { tone: journal.stalled ? "bad" : "warning", word, why: `${journal.name} is ${journal.summary}` };
  return { tone: "good", word, why: journals.length > 1 ? `${journal.name}, the slowest of ${journals.length}` : journal.name };
}

function host(node, part, isMember) {
  const head = h("span", { class: "pair" }, h("b", { class: "name" }, nameOf(node)), h("span", { class: "part" }, part));
  const place = h("span", { class: "pair" }, membership(node, isMember), h("span", { class: "address" }, node.name && node.address));
  if (node.state === "down") return [head, place, h("span", { class: "fault" }, `Since ${clock(node.since)}: ${node.fault}`)];
  if (node.state !== "up") return [head, place];
  const load = node.load;
  return [head, place, h("span", { class: "gauges" },
    gauge("Memory", load.memory, load.max_memory),
    load.disk_total > 0 && gauge("Disk", load.disk_total - load.disk_free, load.disk_total))];
}

// `isMember` is null if no primary tells it.
function membership(node, isMember) {
  if (isMember) return h("span", { class: "member" }, "in the sync set");
  if (node.state === "up" && node.syncing) return h("span", { class: "outside" }, "copies the dataset");
  return isMember === false ? h("span", { class: "outside" }, "outside the sync set") : h("span");
}

// A limit of 0 is none.
function gauge(name, used, limit) {
  return h("span", { class: "gauge" },
    h("span", { class: "pair" }, h("span", {}, name), h("span", {}, limit ? `${bytes(used)} of ${bytes(limit)}` : bytes(used))),
    limit > 0 && h("progress", { max: limit, value: used, class: used > 0.9 * limit && "high", "aria-hidden": "true" }));
}
