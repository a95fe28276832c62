// @ts-check
// The cards of a request's path before the pods: the addresses that clients use, the Service, and its slices.

import { count, h, number, s } from "./dom.js";
import { explainButton } from "./explain.js";
import { breakable, findingTag, prose } from "./explained.js";
import { CONDITION_ORDER, countsOf, total, worst } from "./path-model.js";

/** @import { Counts, Finding, Service, SliceGroup, Step } from "./path-model.js" */
/** @typedef {(step: Step) => Finding[]} FindingsAt */

const MAX_PORTS = 6;
const MAX_SLICE_TILES = 120;

/** The outline of each step's icon, on a grid of 16 by 16. @type {Record<Step, string>} */
const ICONS = {
  balancer: "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM2 8h12M8 2c-3.2 3.4-3.2 8.6 0 12M8 2c3.2 3.4 3.2 8.6 0 12",
  nodePorts: "M2.5 3h11v4h-11zM2.5 9h11v4h-11zM5 5h.01M5 11h.01",
  clusterIP: "M8 1.8l5.4 3.1v6.2L8 14.2l-5.4-3.1V4.9zM8 7a1 1 0 1 0 0 2 1 1 0 0 0 0-2z",
  service: "M2 8h4M6 8c3 0 2-4.5 5-4.5h3M6 8h8M6 8c3 0 2 4.5 5 4.5h3",
  slices: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
  pods: "M8 14.2S3.5 10 3.5 6.5a4.5 4.5 0 0 1 9 0C12.5 10 8 14.2 8 14.2zM8 5a1.5 1.5 0 1 0 0 3 1.5 1.5 0 0 0 0-3z",
};

/** @param {Step} step */
export function icon(step) {
  return s("svg", { class: "step-icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, s("path", { d: ICONS[step] }));
}

/** The CSS class of a step with these findings. @param {Finding[]} findings */
export function stateOf(findings) {
  if (findings.some((finding) => finding.severity === "Problem")) return "broken";
  return findings.length > 0 ? "doubtful" : "";
}

/** The findings of a step, as shown at that step. @param {Finding[]} findings */
export function faults(findings) {
  return findings.map((found) =>
    h("div", { class: "step-finding" }, findingTag(found), h("p", null, prose(found.message))),
  );
}

/** A bar with a segment for each condition. @param {Counts} counts */
export function conditionBar(counts) {
  const segments = CONDITION_ORDER.filter((condition) => counts[condition] > 0).map((condition) => {
    const segment = h("span", { class: `condition-${condition}` });
    segment.style.flexGrow = counts[condition];
    return segment;
  });
  return h("span", { class: "stack", "aria-hidden": "true" }, segments);
}

/** A bar whose full length is the limit, and which the endpoints fill. @param {Counts} counts @param {number} limit */
function capacityBar(counts, limit) {
  const bar = conditionBar(counts);
  bar.style.width = `${Math.min(100, (100 * total(counts)) / limit)}%`;
  return h("span", { class: "capacity" }, total(counts) > 0 && bar);
}

/** @param {Counts} counts */
export function readyText(counts) {
  return `${number(counts.ready)}/${number(total(counts))} ready`;
}

/** @param {Step} step @param {string} title @param {Finding[]} findings @param {unknown[]} content */
function card(step, title, findings, ...content) {
  const properties = { class: `step ${stateOf(findings)}`, dataset: { step } };
  return h("div", properties, h("h4", { class: "step-title" }, icon(step), title), content, faults(findings));
}

/** @param {unknown[]} content */
function note(...content) {
  return h("p", { class: "step-note" }, content);
}

/** @param {unknown[]} content */
function value(...content) {
  return h("p", { class: "step-value" }, content);
}

/** A link to a value's place in its range. @param {"address" | "port"} kind @param {string | number} text */
function mapLink(kind, text) {
  const href = `#/find/${kind}/${encodeURIComponent(text)}`;
  return h("a", { href, dataset: { key: `${kind} ${text}` } }, String(text));
}

/**
 * @template T
 * @param {T[]} ports
 * @param {(port: T) => unknown} line
 */
function portLines(ports, line) {
  return [
    ports.slice(0, MAX_PORTS).map(line),
    ports.length > MAX_PORTS && note(`and ${ports.length - MAX_PORTS} more`),
  ];
}

/** @param {Service} service @param {Map<string, string>} announcers @param {Finding[]} findings */
function balancerCard(service, announcers, findings) {
  const addresses = (service.ingress ?? []).map((address) => [
    // Only a pool's addresses are on a map.
    value(service.assignment ? mapLink("address", address) : address),
    announcers.has(address) && note("announced by ", h("span", { class: "announcer" }, announcers.get(address))),
  ]);
  const pending = addresses.length === 0 && value(h("span", { class: "muted" }, "pending"));
  return card("balancer", "Load balancer", findings, addresses, pending);
}

/** @param {Service} service @param {Finding[]} findings */
function nodePortsCard(service, findings) {
  const ports = (service.ports ?? []).filter((port) => port.node);
  if (ports.length === 0 && findings.length === 0) return null;
  return card(
    "nodePorts",
    ports.length === 1 ? "Node port" : "Node ports",
    findings,
    portLines(ports, (port) =>
      value(
        mapLink("port", port.node ?? 0),
        h("span", { class: "muted" }, ` → ${port.port}${port.protocol === "TCP" ? "" : `/${port.protocol}`}`),
      ),
    ),
    ports.length === 0 && value(h("span", { class: "muted" }, "pending")),
    note(service.external === "Local" ? "only on nodes with a ready pod" : "on every node"),
    service.health && note("health check on ", mapLink("port", service.health)),
  );
}

/** @param {Service} service @param {Finding[]} findings */
function clusterIpCard(service, findings) {
  const name = [service.name, h("wbr"), `.${service.ns}.svc`];
  const ips = service.ips ?? [];
  if (service.type === "ExternalName") return card("clusterIP", "DNS name", findings, value(name));
  if (ips[0] === "None") return card("clusterIP", "DNS name", findings, value(name), note("resolves to the pods"));
  return card(
    "clusterIP",
    ips.length > 1 ? "Cluster IPs" : "Cluster IP",
    findings,
    ips.map((ip) => value(mapLink("address", ip))),
    ips.length === 0 && value(h("span", { class: "muted" }, "pending")),
    note(name),
    service.internal === "Local" && note("only to pods on the client's node"),
  );
}

/**
 * The ways into a Service, from the outermost.
 * @param {Service} service
 * @param {Map<string, string>} announcers The announcing node of each address.
 * @param {FindingsAt} findingsAt
 * @returns {HTMLElement[]}
 */
export function entryCards(service, announcers, findingsAt) {
  const externalIps = (service.externalIps ?? []).map((ip) => value(ip));
  return [
    service.type === "LoadBalancer" && balancerCard(service, announcers, findingsAt("balancer")),
    externalIps.length > 0 && card("balancer", "External IPs", [], externalIps),
    nodePortsCard(service, findingsAt("nodePorts")),
    clusterIpCard(service, findingsAt("clusterIP")),
  ].filter(Boolean);
}

/** @param {Service} service @param {Finding[]} findings @returns {HTMLElement} */
export function serviceCard(service, findings) {
  if (service.type === "ExternalName") return card("service", "Alias for", findings, value(service.externalName));
  const ports = portLines(service.ports ?? [], (port) => {
    const label = [port.name, port.protocol].filter(Boolean).join(" · ");
    return h("div", { class: "step-port" }, value(`${port.port} → ${port.target ?? port.port}`), note(label));
  });
  const labels = Object.entries(service.selector ?? {}).map(([key, text]) =>
    h("code", null, breakable(`${key}=${text}`)),
  );
  const settings = [
    service.external && `external traffic: ${service.external}`,
    service.internal && `internal traffic: ${service.internal}`,
    service.distribution,
    service.affinity && `affinity: ${service.affinity}`,
    service.notReadyToo && "publishes not-ready pods",
  ];
  const tags = settings.filter(Boolean).map((setting) => h("span", { class: "tag" }, setting));
  return card(
    "service",
    "Ports",
    findings,
    ports,
    h("div", { class: "step-labels" }, note(labels.length > 0 ? "selects pods with" : "has no selector"), labels),
    tags.length > 0 && h("p", { class: "tags" }, tags),
  );
}

/** One slice, or all slices of an IP family. @param {string} namespace @param {SliceGroup} group @returns {HTMLElement} */
export function sliceCard(namespace, { key, slices, counts }) {
  const ports = slices.flatMap((slice) => slice.ports.map((port) => `${port.port ?? "any"}/${port.protocol ?? "TCP"}`));
  const distinctPorts = [...new Set(ports)].slice(0, MAX_PORTS).join(", ");
  const [first] = slices;
  const why = slices.length === 1 && explainButton("endpointslices", namespace, first.name);
  if (why) why.dataset.key = `slice ${key}`;
  const tiles = slices.slice(0, MAX_SLICE_TILES).map((slice) => {
    const own = countsOf(slice.endpoints);
    const title = `${slice.name}: ${number(total(own))} of ${number(slice.limit)} endpoints, ${readyText(own)}`;
    const fill = h("span", { class: `condition-${worst(own) ?? "terminating"}` });
    fill.style.height = `${Math.min(100, (100 * total(own)) / slice.limit)}%`;
    return h("span", { class: "slice-tile", title }, total(own) > 0 && fill);
  });
  const limit = slices.reduce((sum, slice) => sum + slice.limit, 0);
  return h(
    "div",
    { class: "step slice", dataset: { step: "slices" } },
    h("div", { class: "head" }, h("h4", { class: "step-title" }, icon("slices"), first.family), why),
    value(slices.length === 1 ? first.name : count(slices.length, "slice")),
    note([total(counts) > 0 && readyText(counts), distinctPorts].filter(Boolean).join(" · ")),
    slices.length > 1 ? h("p", { class: "tiles", "aria-hidden": "true" }, tiles) : capacityBar(counts, limit),
    note(`${number(total(counts))} of ${count(limit, "endpoint")}`),
  );
}

/** A step that has nothing to show but its findings. @param {Step} step @param {string} text @param {Finding[]} findings */
export function emptyCard(step, text, findings) {
  return h("div", { class: `step empty ${stateOf(findings)}`, dataset: { step } }, note(text), faults(findings));
}
