"use strict";
// Renders the /events stream. Data from the cluster is always inserted as text, never as markup.

const token = document.querySelector("meta[name=token]").content;
const byId = (id) => document.getElementById(id);
const SVG = "http://www.w3.org/2000/svg";

// ---- making and updating elements ----

/** Makes an element: its attributes, and then texts and elements in it. What is null, undefined or false is left out. */
function h(name, attributes, ...children) {
  const element = ["svg", "path", "line"].includes(name)
    ? document.createElementNS(SVG, name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (value != null && value !== false) element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat().filter((child) => child != null && child !== false));
  return element;
}

/** Makes `old` like `now`, and keeps every element that can stay: with it the focus, and text that is being selected. */
function morph(old, now) {
  if (old.nodeName !== now.nodeName) return old.replaceWith(now);
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== now.data) old.data = now.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!now.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of now.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const [have, want] = [[...old.childNodes], [...now.childNodes]];
  want.forEach((child, at) => (at < have.length ? morph(have[at], child) : old.append(child)));
  have.slice(want.length).forEach((child) => child.remove());
}

function draw(id, className, ...children) {
  const old = byId(id);
  const now = h("section", { id, "aria-label": old.getAttribute("aria-label"), class: className || null }, ...children);
  morph(old, now);
}

// ---- words and numbers ----

function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; number >= 1024 && unit < units.length - 1; unit++) number /= 1024;
  return `${unit === 0 || number >= 100 ? Math.round(number) : number.toFixed(1)} ${units[unit]}`;
}

function count(number, what) {
  return `${number.toLocaleString("en")} ${what}${number === 1 ? "" : "s"}`;
}

function short(number) {
  return number >= 100 ? Math.round(number).toLocaleString("en") : number.toFixed(number >= 10 ? 1 : 2).replace(/\.?0+$/, "");
}

function lasted(ms) {
  const minutes = Math.floor(ms / 60000);
  if (minutes < 1) return `${Math.floor(ms / 1000)} s`;
  if (minutes < 60) return `${minutes} min`;
  return minutes < 48 * 60 ? `${Math.floor(minutes / 60)} h` : `${Math.floor(minutes / 1440)} d`;
}

const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");
const groupName = (group) =>
  group.group != null ? `group ${group.group}` : group.service === "ctrler" ? "controllers" : "nodes";

// ---- findings ----

/** Renders text between backticks as code. */
const marked = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", null, part) : part));

function finding({ severity, what, why, remedy, command }) {
  return h("li", { class: severity }, h("span", { class: "severity" }, severity), " ", h("strong", null, what),
    why && h("p", { class: "more soft" }, why),
    remedy && h("p", { class: "more" }, marked(remedy)),
    command && h("p", { class: "command" }, h("code", null, command),
      h("button", { type: "button", "data-copy": command, "aria-label": `Copy the command: ${command}` }, "Copy")));
}

function drawVerdict({ verdict, summary, findings }) {
  const urgent = findings.filter(({ severity }) => severity !== "advice");
  const advice = findings.filter(({ severity }) => severity === "advice");
  const mark = verdict === "healthy" ? "✓" : "!";
  draw("verdict", verdict,
    h("h2", { role: "status" }, `${mark} ${summary}`),
    urgent.length > 0 && h("ul", null, urgent.map(finding)),
    advice.length > 0 && h("details", null, h("summary", { class: "soft" }, count(advice.length, "suggestion")),
      h("ul", null, advice.map(finding))));
}

// ---- load ----

/** The width of a chart in points: five minutes at first, growing to an hour. */
const span = (points) => Math.max(30, points.length);
const POINT_MS = 10000;

function line(points, value, top, className) {
  let path = "", pen = "M";
  points.forEach((point, at) => {
    const y = value(point);
    if (y == null) { pen = "M"; return; }
    path += `${pen}${(300 * (at + span(points) - points.length) / (span(points) - 1)).toFixed(1)},${(59 - 57 * y / top).toFixed(1)}`;
    pen = "L";
  });
  return h("path", { d: path || "M0,0", class: className });
}

function chart(title, now, top, unit, points, values, label) {
  return h("div", null, h("p", { class: "soft" }, title), h("p", { class: "now" }, now),
    h("svg", { viewBox: "0 0 300 60", preserveAspectRatio: "none", role: "img", "aria-label": label },
      h("line", { x1: 0, x2: 300, y1: 2, y2: 2 }), h("line", { x1: 0, x2: 300, y1: 59, y2: 59 }),
      values.map((value, at) => line(points, value, top, at ? "second" : null))),
    h("p", { class: "axis" }, h("span", null, `${lasted(span(points) * POINT_MS)} ago`), h("span", null, `max: ${short(top)} ${unit}`), h("span", null, "now")));
}

function drawLoad({ load }) {
  const last = load.at(-1);
  if (!last) return draw("load", null, h("h2", null, "Load"), h("p", { class: "soft" }, "Collecting data; the first sample takes ten seconds."));
  const most = Math.max(1, ...load.map((point) => point.per_second));
  const slowest = Math.max(1, ...load.map((point) => point.p99_ms ?? 0));
  const times = last.p50_ms == null ? "no requests" : `${short(last.p50_ms)} ms, ${short(last.p99_ms)} ms`;
  draw("load", null, h("h2", null, "Load"), h("div", { class: "charts" },
    chart("Reads and writes per second", short(last.per_second), most, "ops/s", load, [(point) => point.per_second],
      `Reads and writes per second: currently ${short(last.per_second)}, peak ${short(most)}`),
    chart("Latency: p50, p99 (grey)", times, slowest, "ms", load, [(point) => point.p50_ms, (point) => point.p99_ms],
      `Request latency (p50, p99): currently ${times}; peak p99 ${short(slowest)} ms`)));
}

// ---- shards ----

let chosen = null; // the shard whose details are shown
let heat = location.hash === "#requests" ? "requests" : "bytes"; // what the colours of the shards stand for

/** Formats a per-minute request count as a per-second rate. */
const perSecond = (requests) => `${short(requests / 60)} requests/s`;

function shardState({ group, state, from, bytes: here, of_bytes: whole, copied_bytes: copied }) {
  if (group == null) return "unassigned";
  if (state == null) return "its group is not responding";
  if (state === "Serving") return "serving";
  const progress = (done, total) => total ? `, ${Math.min(100, Math.floor(100 * done / total))} % copied` : "";
  if (state === "Leaving") return `served by group ${from} while it migrates${progress(copied ?? 0, here)}`;
  const part = progress(here, whole);
  return state === "Pulling" ? `migrating from group ${from}, unavailable${part}` : `serving; group ${from} has not deleted its old copy yet`;
}

function cell(shard, most) {
  const colour = shard[heat] === 0 ? 0 : 1 + Math.min(4, Math.floor(5 * Math.sqrt(shard[heat] / most)));
  const isLost = shard.state == null;
  const isMoving = !isLost && shard.state !== "Serving";
  const isChosen = shard.shard === chosen;
  const kinds = ["cell", `h${colour}`, isMoving && "moving", isLost && "lost", shard.pinned && "pinned"];
  const label = `Shard ${shard.shard}, ${bytes(shard.bytes)}, ${perSecond(shard.requests)}, ${shardState(shard)}${shard.pinned ? ", pinned" : ""}`;
  return h("button", {
    type: "button", class: kinds.filter(Boolean).join(" "), "data-shard": shard.shard, title: label, "aria-label": label,
    "aria-pressed": String(isChosen), tabindex: (chosen == null ? shard.shard === 0 : isChosen) ? 0 : -1,
  }, `${shard.shard}${isMoving ? "←" : isLost ? "!" : ""}`);
}

function chosenShard(shards, groups) {
  const shard = shards[chosen];
  if (!shard) return h("p", { class: "soft" }, `Stronger colour: more ${heat === "bytes" ? "data" : "recent requests"}. Dashed with ←: migrating. Underlined: pinned. Select a shard for details.`);
  const others = groups.filter(({ group, left }) => group != null && !left && group !== shard.group);
  return h("div", null,
    h("p", null, h("strong", null, `Shard ${shard.shard}`), ` in group ${shard.group ?? "–"}: ${shardState(shard)}${shard.pinned ? "; pinned" : ""}`),
    h("p", { class: "soft" }, `${count(shard.keys, "key")}, ${bytes(shard.bytes)}, ${perSecond(shard.requests)}`),
    token && others.length > 0 && h("div", null, h("label", null, "Move to ",
      h("select", { id: "target" }, others.map(({ group }) => h("option", { value: group }, `group ${group}`)))), " ",
      h("button", { type: "button", "data-move": shard.shard }, "Move …")));
}

function drawShards({ shards, groups }) {
  if (shards.length === 0) return draw("shards", null);
  const most = Math.max(1, ...shards.map((shard) => shard[heat]));
  const owners = [...new Set([...groups.filter(({ group, left }) => group != null && !left).map(({ group }) => group), ...shards.map(({ group }) => group)])];
  const moving = shards.filter(({ state }) => state != null && state !== "Serving").length;
  const rows = owners.map((owner) => {
    const own = shards.filter(({ group }) => group === owner);
    const sum = own.reduce((sum, shard) => sum + shard[heat], 0);
    return h("div", { class: "owner" },
      h("p", null, owner == null ? "unassigned" : `group ${owner}`, h("br"), h("small", { class: "soft" }, `${own.length} · ${heat === "bytes" ? bytes(sum) : `${short(sum / 60)} / s`}`)),
      h("div", { class: "cells" }, own.map((shard) => cell(shard, most))));
  });
  const choice = (kind, name) => h("button", { type: "button", "data-heat": kind, "aria-pressed": String(kind === heat) }, name);
  draw("shards", shards.length > 200 ? "many" : null,
    h("div", { class: "head" },
      h("h2", null, "Shards ", h("small", null, moving ? `${count(moving, "shard")} migrating` : "no migrations in progress")),
      h("div", { class: "switch", role: "group", "aria-label": "Colour shards by" }, choice("bytes", "Size"), choice("requests", "Requests"))),
    rows, h("div", { class: "chosen", "aria-live": "polite" }, chosenShard(shards, groups)));
}

// ---- nodes ----

const COLUMNS = [["Node"], ["Address", "wide"], ["Role"], ["Term", "n wide"], ["Lag", "n"], ["Log", "n wide"], ["Keys", "n wide"],
  ["Size", "n wide"], ["Disk free", "n"], ["Version", "wide"], ["Uptime", "n wide"]];

const LAG_MAX = 1000; // less is usual under load

function nodeRow(node, group) {
  if (node.error != null) {
    return h("tr", { class: "offline" }, h("th", { scope: "row" }, `n${node.id}`),
      h("td", { colspan: COLUMNS.length }, `offline: ${node.error} (${node.address})`));
  }
  const leads = node.role === "leader";
  const button = (text, label, action) => h("button",
    { type: "button", [`data-${action}`]: node.id, "data-group": group.group ?? "", "aria-label": label }, text);
  const role = `${leads ? "● leader" : node.role}${node.drained ? ", drained" : ""}`;
  const cells = [node.address, role, node.term, node.lag, node.log, node.keys.toLocaleString("en"), bytes(node.bytes),
    node.disk_free_percent == null ? "–" : `${node.disk_free_percent} %`, node.version, node.running_ms == null ? "–" : lasted(node.running_ms)];
  return h("tr", { class: leads ? "leader" : null }, h("th", { scope: "row" }, `n${node.id}`),
    cells.map((text, at) => {
      const kind = [COLUMNS[at + 1][1], at === 1 && "role", at === 3 && node.lag > LAG_MAX && "behind"].filter(Boolean).join(" ");
      return h("td", { class: kind || null }, String(text));
    }),
    token && h("td", { class: "do" }, node.role === "follower" && !node.drained && button("Make leader …", `Make ${node.name} the leader`, "lead"),
      ["leader", "follower"].includes(node.role) && (node.drained
        ? button("Undrain …", `Return ${node.name} to service`, "back")
        : button("Drain …", `Take ${node.name} out of service`, "drain"))));
}

function drawNodes({ groups }) {
  const all = groups.flatMap(({ nodes }) => nodes);
  const bodies = groups.map((group) => {
    const leader = group.nodes.find(({ role }) => role === "leader") ?? group.nodes.find((node) => all.length === 1 && node.leader);
    const title = `${groupName(group)}${group.left ? " (left the cluster)" : ""}`;
    return h("tbody", null, h("tr", null, h("th", { scope: "rowgroup", colspan: COLUMNS.length + 1 },
      title, h("small", { class: "soft" }, leader ? ` · leader n${leader.leader}, term ${leader.term}` : " · no leader"))),
    group.nodes.map((node) => nodeRow(node, group)));
  });
  draw("nodes", null,
    h("h2", null, "Nodes ", h("small", null, `${all.filter(({ error }) => error == null).length} of ${all.length} online`)),
    h("div", { class: "scroll" }, h("table", null,
      h("thead", null, h("tr", null, COLUMNS.map(([name, kind]) => h("th", { scope: "col", class: kind }, name)), token && h("td"))), bodies)));
}

// ---- configs ----

function drawConfigs({ configs, config }) {
  if (config == null) return draw("configs", null);
  draw("configs", null, h("h2", null, "Configs ", h("small", null, `latest: ${config}`)),
    h("ol", null, configs.map(({ num, at_ms: at, changes }) => h("li", null, h("span", null, `config ${num}`),
      h("span", { class: "soft when" }, at == null ? "earlier" : clock(at)), h("span", null, changes.join("; ") || "no change")))));
}

// ---- live ----

let view = null;

/** Takes over what the dashboard has sent. */
function take(text) {
  const next = JSON.parse(text);
  if (!next.groups) return; // nothing is known yet
  view = next;
  byId("cluster").textContent = view.cluster_id ?? "";
  document.title = `${view.verdict === "healthy" ? "✓" : "!"} eraft ${view.cluster_id ?? ""}`;
  [drawVerdict, drawLoad, drawShards, drawNodes, drawConfigs].forEach((part) => part(view));
  say(`live · ${clock(view.at_ms)}`, false);
}

function say(text, isLost) {
  byId("live").textContent = text;
  byId("live").className = isLost ? "lost" : "";
  document.body.classList.toggle("stale", isLost);
}

let source = null;

/** Opens the stream, and closes it while the page is hidden. */
function follow() {
  if (document.hidden) {
    source?.close();
    source = null;
  } else if (!source) {
    source = new EventSource("events");
    source.onmessage = ({ data }) => take(data);
    source.onerror = () => say(`no updates${view ? ` since ${clock(view.at_ms)}` : ""}: is the dashboard still running?`, true);
  }
}

// ---- changes ----

/** Asks for confirmation, then sends the action to the server. */
function ask(question, effect, button, action) {
  byId("question").textContent = question;
  byId("effect").textContent = effect;
  byId("answer").textContent = "";
  byId("no").textContent = "Cancel";
  Object.assign(byId("yes"), { textContent: button, disabled: false });
  byId("yes").onclick = async () => {
    byId("yes").disabled = true;
    byId("answer").textContent = "…";
    try {
      const answer = await fetch("change", { method: "POST", headers: { "x-eraft-token": token }, body: JSON.stringify(action) });
      const text = await answer.text();
      // The first line of a success says what was done, and any further lines are warnings.
      if (answer.ok && !text.includes("\n")) return byId("ask").close();
      byId("answer").textContent = text.trim().replaceAll("\n", "; ");
      if (answer.ok) {
        byId("no").textContent = "Close";
        return;
      }
    } catch (error) {
      byId("answer").textContent = `No response: ${error.message}. Check whether the change was applied before retrying.`;
    }
    byId("yes").disabled = false;
  };
  byId("ask").showModal();
}

function askToMove(number) {
  const shard = view.shards[number];
  const group = Number(byId("target").value);
  ask(`Move shard ${number} from group ${shard.group} to group ${group}?`,
    `The shard is served while its data (${bytes(shard.of_bytes ?? shard.bytes)}) is copied. It will be pinned to group ${group}.`,
    "Move", { move: { shard: number, group } });
}

function askToLead({ lead, group }) {
  const number = group === "" ? null : Number(group);
  ask(`Make n${lead} the leader of ${number == null ? "its group" : `group ${number}`}?`,
    "Writes pause briefly. Clients retry automatically.", "Transfer", { lead: { group: number, node: Number(lead) } });
}

function askToDrain(node, group, end) {
  const number = group === "" ? null : Number(group);
  const name = `n${node}${number == null ? "" : ` of group ${number}`}`;
  const action = { drain: { group: number, node: Number(node), end } };
  if (end) return ask(`Return ${name} to service?`, "The node reports ready again and can become the leader.", "Undrain", action);
  ask(`Drain ${name}?`,
    "If the node is the leader, it transfers leadership. It reports not ready until it is undrained. It keeps its vote and its data.", "Drain", action);
}

document.addEventListener("click", async ({ target }) => {
  const data = target.closest("button")?.dataset ?? {};
  if (data.copy != null) {
    await navigator.clipboard?.writeText(data.copy);
    target.textContent = "Copied";
  } else if (data.shard != null) {
    chosen = chosen === Number(data.shard) ? null : Number(data.shard);
    drawShards(view);
  } else if (data.move != null) {
    askToMove(Number(data.move));
  } else if (data.heat != null) {
    heat = data.heat;
    history.replaceState(null, "", heat === "requests" ? "#requests" : location.pathname);
    drawShards(view);
  } else if (data.lead != null) {
    askToLead(data);
  } else if (data.drain != null || data.back != null) {
    askToDrain(data.drain ?? data.back, data.group, data.back != null);
  }
});

// The shards are one stop of the Tab key; arrows go from one to the next.
document.addEventListener("keydown", (event) => {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step || event.target.dataset?.shard == null) return;
  const cells = [...document.querySelectorAll("[data-shard]")];
  cells.at((cells.indexOf(event.target) + step) % cells.length).focus();
  event.preventDefault();
});

byId("no").onclick = () => byId("ask").close();
document.addEventListener("visibilitychange", follow);
take(byId("state").textContent);
follow();
