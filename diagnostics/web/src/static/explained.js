// Renders the output of `explain`: findings first, then each pod, address, port and slice with its reason, and then the other fields.

import { count, h, number } from "./dom.js";

/** The fields that have their own section, or that are not useful to readers. */
const HANDLED_FIELDS = new Set(["apiVersion", "kind", "message", "findings", "counts", "pods", "nearMisses", "addresses", "ports", "slices", "hints", "endpoints", "trafficPolicies", "changes", "events", "unknown", "origin", "frees", "services", "nearServices"]);
const SHOWN = 200;

/** Renders a whole explanation. `tree` renders the fields that have no section. */
export function explanation(value, tree) {
  const rest = Object.fromEntries(Object.entries(value).filter(([name, member]) => !HANDLED_FIELDS.has(name) || isForeign(name, member)));
  return [
    value.message && h("p", { class: "lead" }, prose(value.message)),
    value.origin?.message && h("p", null, value.origin.message),
    value.frees && h("p", null, value.frees),
    value.pod && h("p", { class: "lead" }, podText(value.pod)),
    section("Findings", value.findings, finding),
    section("Services", value.services, (one) => (one.verdict ? podLine({ ...one.verdict, name: one.service }) : one)),
    section("Services that nearly select it", value.nearServices, (one) => [h("strong", { class: "mono" }, one.service), ` ${one.message}`]),
    section("Pods", pods(value), podLine, value.counts && countsText(value.counts, value.service)),
    section("Near misses", lacksPods(value) && value.nearMisses, (miss) => [miss.message, ` (${miss.pods.first.join(", ")}${miss.pods.count > miss.pods.first.length ? ", …" : ""})`]),
    section("Addresses", objects(value.addresses), (one) => [h("strong", { class: "mono" }, one.address), ` ${one.origin.message}`]),
    section("Ports", objects(value.ports), portLine),
    section("Slices", objects(value.slices), sliceLine),
    section("Hints", objects(value.hints), (one) => [h("strong", null, `${one.family}: `), one.message]),
    value.endpoints?.message && section("Endpoints object", [value.endpoints.message], (text) => text),
    section("Traffic policies", value.trafficPolicies, (one) => one.message),
    table("Changes", value.changes, { time: "Time", object: "Object", operation: "Operation", manager: "Manager" }),
    table("Events", value.events, { time: "Time", reason: "Reason", count: "Count", message: "Message" }),
    section("Unknown", value.unknown, ({ kind, why, means }) => [h("strong", null, `${kind}: `), prose(`${why}; ${means}.`)]),
    Object.keys(rest).length > 0 && h("details", { open: !value.findings }, h("summary", null, "Facts"), tree(rest)),
  ].filter(Boolean);
}

function objects(list) {
  return Array.isArray(list) && list.every((item) => typeof item === "object") ? list : [];
}

/** Whether a field that normally has its own section has a different shape here, such as a list of names. */
function isForeign(name, member) {
  return ["pods", "ports", "slices", "endpoints", "addresses", "hints"].includes(name) && Array.isArray(member) ? objects(member).length !== member.length || name === "endpoints" : name === "pods" && !Array.isArray(member);
}

function pods(value) {
  const order = { LeftOut: 0, NotReady: 1, Ready: 2 };
  return objects(value.pods).filter((pod) => pod.state).sort((a, b) => order[a.state] - order[b.state]);
}

function section(title, list, line, note) {
  if (!list || list.length === 0) return null;
  const shown = list.slice(0, SHOWN);
  return h("section", { "aria-label": title }, h("h3", null, title), note && h("p", { class: "muted" }, note),
    h("ul", { class: "why-list" }, shown.map((item) => h("li", null, line(item)))),
    list.length > shown.length && h("p", { class: "muted" }, `and ${number(list.length - shown.length)} more`));
}

/** `columns` maps the members of a row to their headings. */
function table(title, rows, columns) {
  if (!rows || rows.length === 0) return null;
  return h("section", { "aria-label": title }, h("h3", null, title), h("table", null,
    h("thead", null, h("tr", null, Object.values(columns).map((label) => h("th", { scope: "col" }, label)))),
    h("tbody", null, rows.slice(0, SHOWN).map((row) => h("tr", null, Object.keys(columns).map((name) => h("td", null, String(row[name]))))))));
}

/** Near misses are shown only if pods are missing, because the sibling components of a healthy Service differ by one label by design. */
function lacksPods({ counts }) {
  return !counts || counts.ready < Math.max(counts.selected, 1);
}

/** A finding's code, colored by its severity. */
export function findingTag(found) {
  const { severity, code, reason, message } = found;
  return h("span", { class: `tag ${{ Problem: "bad", Warning: "warn" }[severity] ?? ""}`, title: `${severity}: ${message}` }, h("span", { class: "visually-hidden" }, `${severity} `), code ?? reason ?? message);
}

/** A finding with its cause and fix. */
function finding(found) {
  return h("div", { class: "finding" }, findingTag(found), h("p", null, prose(found.message)),
    found.fix && h("p", { class: "muted" }, h("strong", null, "Fix: "), prose(found.fix)));
}

/** A message whose parts in backticks are shown as code. */
export function prose(text) {
  return text.split(/`([^`]+)`/).map((part, at) => (at % 2 === 1 ? h("code", null, part) : breakable(part)));
}

/** A text that may also wrap after the slash of a label's key. */
export function breakable(text) {
  return text.split(/(?<=\/)/).flatMap((part, at) => (at > 0 ? [h("wbr"), part] : [part]));
}

function countsText({ selected, ready, notReady, leftOut, byReason }, service) {
  // These pods are ready endpoints, although they are not ready themselves.
  const published = byReason?.Published ?? 0;
  const unready = published > 0 ? `${number(published)} ${service?.publishNotReadyAddresses ? "published anyway" : "kept"}, ` : "";
  return `${count(selected, "pod")} selected: ${number(ready - published)} ready, ${unready}${number(notReady)} not ready, ${number(leftOut)} excluded`;
}

function podText({ ready, terminating, node, addresses }) {
  return [ready ? "Ready" : "Not ready", terminating && "terminating", node && `on ${node}`, ...addresses].filter(Boolean).join(", ");
}

function podLine({ name, state, message, zone, families }) {
  const dot = { Ready: "ready", NotReady: "unready", LeftOut: "terminating" }[state];
  const places = (families ?? []).map((family) => family.slice).filter(Boolean);
  return [h("span", { class: `dot condition-${dot}`, "aria-hidden": "true" }), h("strong", { class: "mono" }, name), ` ${message}`,
    h("span", { class: "muted" }, zone ? ` zone ${zone}` : "", places.length > 0 ? ` in ${places.join(", ")}` : "")];
}

function portLine(port) {
  const name = `${port.name ? `${port.name} ` : ""}${port.port}/${port.protocol}${port.targetPort ? ` -> ${port.targetPort}` : ""}`;
  const node = port.nodePort ? ` node port ${port.nodePort}` : "";
  return [h("strong", { class: "mono" }, name), node, port.origin?.message ? ` ${port.origin.message}` : ""];
}

function sliceLine({ name, endpoints, ready, capacity, state, change, managedBy }) {
  const full = capacity ? ` of at most ${number(capacity)}` : "";
  const note = state === "NotOurs"
    ? h("span", { class: "muted" }, ` Custom: managed ${managedBy ? `by ${managedBy}` : "manually"}`)
    : state && state !== "Right" && h("span", { class: "problem" }, ` ${change ?? state}`);
  return [h("strong", { class: "mono" }, name), ` ${count(endpoints, "endpoint")}${full}, ${number(ready)} ready`, note];
}
