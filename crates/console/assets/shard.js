// The first screen of a cluster: the answers that an operator wants first, and a card for each copy. One shard has a row of large
// cards. A larger cluster has a row for each shard, and a column for each zone.

import { by, bytes, clock, counted, dated, h, number, reason, shorten, show, span, tone } from "./dom.js";

// More columns would be too narrow. Each card then names its zone.
const MOST_COLUMNS = 4;
const NO_ZONE = "zone unknown";

export function draw(state, short, chosen, choose) {
  const cluster = state.cluster;
  const first = cluster.shards.length === 1 ? leader(state, cluster.shards[0], short) : leaders(state, cluster.shards);
  const answers = [first, survival(cluster, short), backup(state), standby(state)];
  show(by("answers"), answers, answers.map((answer) => h("div", { id: answer.id, class: "answer" },
    h("dt", {}, answer.title),
    h("dd", { class: `word tone-${answer.tone}` }, answer.word),
    h("dd", { class: "why" }, answer.why))));

  const nodes = state.nodes.toSorted((a, b) => nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));
  const rows = state.shard ? [] : rowsOf(cluster.shards, nodes);
  const zones = columnsOf(rows);
  // The buttons stay while their figures change, so they keep the focus.
  const button = (node) => h("button", { type: "button", "data-address": node.address, onclick: () => choose(node.address) });
  const hosts = state.shard ? nodes : [];
  show(by("hosts"), hosts.map((node) => node.address), () => hosts.map(button));
  const places = rows.map((row) => row.nodes.map((node) => [node.address, node.zone]));
  show(by("copies"), places, () => table(rows, zones, button));
  const heads = by("copies").querySelectorAll(".shard-name");
  for (const [index, row] of rows.entries()) describe(heads[index], row, index, state, short);

  const shardOf = new Map(cluster.shards.flatMap((shard) => membersOf(shard).map((address) => [address, shard])));
  const byAddress = new Map(nodes.map((node) => [node.address, node]));
  for (const card of document.querySelectorAll("#hosts > button, #copies button")) {
    const node = byAddress.get(card.dataset.address);
    const shard = shardOf.get(node.address) ?? state.shard;
    const part = partOf(node, shard);
    card.className = `card host ${tone(node)}`;
    card.dataset.part = part;
    card.setAttribute("aria-expanded", chosen === node.address);
    const name = state.shard ? nameOf(node) : short(node.address);
    const place = [zones.length === 0 && node.zone, state.shard && node.name && node.address].filter(Boolean).join(" ");
    const content = host(node, name, place, part, shard?.in_sync_set[node.address]);
    show(card, content.map((child) => child?.outerHTML), content);
  }
}

const nameOf = (node) => node.name ?? node.address;
const zoneOf = (node) => node.zone ?? NO_ZONE;
const membersOf = (shard) => [shard.primary, ...shard.replicas].filter(Boolean);

// The last row has the nodes without a shard, such as witnesses, new hosts and a primary that was replaced.
function rowsOf(shards, nodes) {
  const row = (shard, members) => ({ shard, nodes: nodes.filter((node) => members.includes(node.address)) });
  const rows = shards.map((shard) => row(shard, membersOf(shard)));
  const placed = new Set(shards.flatMap(membersOf));
  const others = nodes.filter((node) => !placed.has(node.address) && (node.part ?? "cluster node") === "cluster node");
  if (others.length) rows.push({ shard: null, nodes: others });
  return rows;
}

// The zones that get a column each; none if the nodes name no zone, or too many.
function columnsOf(rows) {
  const nodes = rows.flatMap((row) => row.nodes);
  const zones = [...new Set(nodes.filter((node) => node.zone).map(zoneOf))].sort();
  if (zones.length && nodes.some((node) => !node.zone)) zones.push(NO_ZONE);
  return zones.length <= MOST_COLUMNS ? zones : [];
}

function table(rows, zones, button) {
  const cell = (row, zone) => {
    const nodes = row.nodes.filter((node) => zoneOf(node) === zone);
    return h("div", { class: "cell", role: "group", "aria-label": zone }, nodes.length ? nodes.map(button) : row.shard && h("p", { class: "no-copy" }, "no copy"));
  };
  const cells = (children) => h("div", { class: zones.length ? "cells zoned" : "cells" }, children);
  return [
    zones.length > 0 && h("div", { class: "shard-row zones", "aria-hidden": "true" }, h("span"), cells(zones.map((zone) => h("b", {}, zone)))),
    rows.map((row) => h("div", { class: "shard-row" },
      h("div", { class: "shard-name" }),
      cells(zones.length ? zones.map((zone) => cell(row, zone)) : row.nodes.map(button)))),
  ];
}

function describe(head, { shard, nodes }, index, state, short) {
  const lines = [];
  const primary = nodes.find((node) => node.address === shard?.primary);
  if (shard) lines.push(counted(shard.slots, "slot"));
  if (primary?.state === "up") lines.push(counted(primary.load.keys, "key"));
  const targets = new Set((primary?.cluster?.moving ?? []).filter((open) => open.leaves && open.other).map((open) => open.other));
  for (const target of targets) lines.push(`gives slots to ${short(target)}`);
  const answering = nodes.filter((node) => node.state === "up").length;
  const lack = !shard ? null : primary?.state !== "up" ? "no primary" : answering < nodes.length ? `${answering} of ${nodes.length} copies answer` : null;
  head.className = shard ? `shard-name c${state.colours[shard.primary] ?? 0}` : "shard-name";
  show(head, [lines, lack], h("h2", {}, shard ? `Shard ${index + 1}` : "No shard"), lines.map((line) => h("span", {}, line)), lack && h("span", { class: "tone-bad" }, lack));
}

// A former primary that is cut off may still call itself one, so the cluster's view counts.
function partOf(node, shard) {
  if (node.state !== "up") return node.state;
  if (node.address === shard?.primary) return "primary";
  return shard?.replicas.includes(node.address) ? "replica" : "no copy";
}

function leader(state, shard, short) {
  const answer = { id: "leader", title: "Primary" };
  const primary = state.nodes.find((node) => node.address === shard.primary);
  if (primary?.state !== "up") return { ...answer, tone: "bad", word: "None", why: "No primary answers." };
  const word = nameOf(primary);
  if (state.verdict === "down") return { ...answer, tone: "bad", word, why: `${state.experience}.` };
  // The other nodes have named it after its own last answer.
  if (primary.role === "replica") return { ...answer, tone: "plain", word, why: "It is taking over." };
  const sentences = [primary.sync_members ? `Sync set of ${primary.sync_members}.` : "Writes wait for no replica."];
  const failover = state.stories.at(-1);
  if (failover?.to === primary.address) sentences.push(`Took over from ${short(failover.from)} at ${dated(failover.at)}.`);
  return { ...answer, tone: "plain", word, why: sentences.join(" ") };
}

function leaders(state, shards) {
  const live = new Set(state.nodes.filter((node) => node.state === "up").map((node) => node.address));
  const count = shards.filter((shard) => live.has(shard.primary)).length;
  const isWhole = count === shards.length && state.verdict !== "down";
  const why = state.experience ?? (isWhole ? "Each shard has its primary" : "Not every primary answers");
  return { id: "leader", title: "Primaries", tone: isWhole ? "plain" : "bad", word: `${number(count)} of ${number(shards.length)}`, why: `${why}.` };
}

function survival(cluster, short) {
  const answer = { id: "survival", title: "Survives one more failure" };
  const why = shorten(`${cluster.reason[0].toUpperCase()}${cluster.reason.slice(1)}.`, short);
  if (cluster.survives === null) return { ...answer, tone: "warning", word: "Not certain", why };
  return cluster.survives ? { ...answer, tone: "good", word: "Yes", why } : { ...answer, tone: "bad", word: "No", why };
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

function host(node, name, place, part, isMember) {
  const head = h("span", { class: "pair" }, h("b", { class: "name" }, name), h("span", { class: "part" }, part));
  const standing = h("span", { class: "pair" }, membership(node, isMember), h("span", { class: "address" }, place));
  if (node.state === "down") return [head, standing, h("span", { class: "fault" }, `Since ${clock(node.since)}: ${node.fault}`)];
  if (node.state !== "up") return [head, standing];
  const load = node.load;
  return [head, standing, reason(node) && h("span", { class: "finding" }, reason(node)), h("span", { class: "gauges" },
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
    limit > 0 && h("progress", { max: 100, value: Math.round((100 * used) / limit), class: used > 0.9 * limit && "high", "aria-hidden": "true" }));
}
