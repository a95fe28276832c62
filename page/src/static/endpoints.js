// The view of one Service: the path of a request, where its hints send traffic, and a table of its endpoints.

import { calmly, category, count, field, h, number, s, set } from "./dom.js";
import { explain, explainButton } from "./explain.js";
import { List } from "./list.js";
import { hintFlows, serviceProblem } from "./model.js";
import { RequestPath } from "./path.js";
import { CONDITIONS, typeOf } from "./services.js";
import { ask } from "./store.js";

/** Matches an endpoint's target if it is a pod. The targets of other kinds start with the kind. */
const POD = /^([^/A-Z]+)\/([^/]+)$/;
const LABELS = Object.fromEntries(CONDITIONS.map(({ name, label }) => [name, label]));

/** Returns the zones sorted by name, each with a colour and a letter. Endpoints without a zone add no entry. */
function zonesOf(store, endpoints) {
  const names = new Set([...store.rows.nodes.values()].map((node) => node.zone).filter(Boolean));
  for (const endpoint of endpoints) {
    if (endpoint.zone) names.add(endpoint.zone);
    (endpoint.zones ?? []).forEach((zone) => names.add(zone));
  }
  return new Map([...names].sort().map((name, n) => [name, { name, ...category(n) }]));
}

/** The view of one Service. */
export class ServiceView {
  constructor(store, _, go) {
    this.store = store;
    this.go = go;
    this.slices = [];
    this.reads = 0;
    this.title = h("h1", { tabindex: "-1" });
    this.path = new RequestPath({ openPod: (pod) => this.#openPod(pod), openNode: (name) => this.#filter(`node:${name}`) });
    this.path.element.hidden = true;
    this.flow = h("section", { class: "card", hidden: true, "aria-label": "Zones and hints" });
    this.words = h("input", { type: "search", id: "filter-endpoints", autocomplete: "off", spellcheck: "false", placeholder: "pod, address, node", oninput: () => this.#table() });
    this.list = new List(this.#columns(), { label: "Endpoints", empty: "No endpoints.", height: 40, narrow: 104, class: "endpoints-list" });
    const table = h("section", { class: "card", "aria-label": "Endpoints" }, h("div", { class: "head" }, h("h2", null, "Endpoints"), h("div", { class: "find" }, field("Filter", this.words))), this.list.element);
    this.status = h("p", { class: "subtitle", role: "status" });
    this.element = h("div", null, h("p", { class: "up" }, h("a", { href: "#/services" }, "All Services")), h("div", { class: "title-row" }, this.title, this.status), this.path.element, this.flow, table);
    this.update = calmly(1000, () => this.#read());
  }

  destroy() {
    this.list.destroy();
    this.path.destroy();
  }

  /** Whether this Service, one of its slices, or a node changed. */
  concerns(kinds) {
    if (kinds.has("findings")) return this.#findingsStamp() !== this.drawnFindings;
    if (kinds.has("nodes")) return true;
    if (!kinds.has("services") && !kinds.has("endpointslices")) return false;
    return this.#stamp() !== this.stamp;
  }

  #findingsStamp() {
    return JSON.stringify([this.store.findings(this.key), this.store.checked, this.store.findingsError]);
  }

  #stamp() {
    const parts = [JSON.stringify(this.store.rows.services.get(this.key) ?? null)];
    for (const [key, slice] of this.store.rows.endpointslices) if (slice.ns === this.ns && slice.service === this.name) parts.push(`${key}@${slice.version}`);
    return parts.join();
  }

  show(_, [ns, name]) {
    [this.ns, this.name, this.key] = [ns, name, `${ns}/${name}`];
    set(this.title, h("span", { class: "muted" }, `${ns}/`), name, " ", explainButton("services", ns, name));
    this.#read();
  }

  async #read() {
    this.reads += 1;
    const read = this.reads;
    this.stamp = this.#stamp();
    if (read === 1) this.status.textContent = "Loading…";
    try {
      const view = await ask(`service/${encodeURIComponent(this.ns)}/${encodeURIComponent(this.name)}`);
      // A slow response must not replace a later one.
      if (read < this.lastShown) return;
      this.lastShown = read;
      this.slices = view.slices;
      this.object = view.object;
      this.#render();
    } catch (error) {
      this.status.textContent = error.message;
    }
  }

  #render() {
    this.endpoints = this.slices.flatMap((slice) => slice.endpoints.map((endpoint, at) => ({ ...endpoint, slice, key: `${slice.name} ${at}` })));
    this.zones = zonesOf(this.store, this.endpoints);
    this.#drawPath();
    this.#drawFlow();
    this.#table();
  }

  #drawPath() {
    const service = this.store.rows.services.get(this.key);
    this.path.element.hidden = !service;
    if (!service) {
      this.status.textContent = this.object ? "Loading…" : "Service not found.";
      return;
    }
    const counts = CONDITIONS.map(({ name }) => this.endpoints.filter((endpoint) => endpoint.condition === name).length);
    const findings = this.store.findings(this.key);
    this.drawnFindings = this.#findingsStamp();
    const provisional = this.store.checked ? null : serviceProblem(service, { counts });
    const summary = [typeOf(service), service.assignment, this.store.findingsError && `findings are unavailable: ${this.store.findingsError}`].filter(Boolean).join(" · ");
    if (this.status.textContent !== summary) this.status.textContent = summary;
    this.path.show(service, this.slices, provisional ? [provisional] : findings, this.store.rows.nodes);
  }

  #openPod({ target, address }) {
    const pod = POD.exec(target ?? "");
    if (pod) explain("pods", pod[1], pod[2]);
    else this.#filter(address);
  }

  #filter(text) {
    this.words.value = text;
    this.#table();
    this.words.focus();
  }

  #drawFlow() {
    const flows = hintFlows(this.endpoints);
    this.flow.hidden = flows.length === 0;
    if (this.flow.hidden) return;
    const hinted = this.endpoints.filter((endpoint) => endpoint.zones?.length).length;
    const summary = `${number(hinted)} of ${count(this.endpoints.length, "endpoint")} have hints. Each arrow shows how many endpoints receive a zone's traffic.`;
    set(this.flow, h("h2", null, "Zones and hints"), h("p", { class: "muted" }, summary),
      h("div", { class: "beside" }, flowPicture([...this.zones.values()], flows, this.endpoints), flowTable(flows, this.zones)));
  }

  #columns() {
    const pod = (target) => POD.exec(target ?? "");
    return [
      { label: "Address", class: "mono", sort: (row) => row.address, cell: (row) => row.address },
      { label: "Condition", sort: (row) => row.condition, cell: (row) => [h("span", { class: `dot condition-${row.condition}`, "aria-hidden": "true" }), LABELS[row.condition]] },
      { label: "Pod", class: "wide", sort: (row) => row.target ?? "", cell: (row) => row.target ?? "" },
      { label: "Node", sort: (row) => row.node ?? "", cell: (row) => row.node ?? "" },
      { label: "Zone", sort: (row) => row.zone ?? "", cell: (row) => (row.zone ? zoneTag(this.zones.get(row.zone)) : h("span", { class: "muted" }, "none")) },
      { label: "Hints", cell: (row) => [(row.zones ?? []).map((zone) => zoneTag(this.zones.get(zone))), row.nodes?.length ? ` ${row.nodes.join(", ")}` : ""] },
      { label: "Why", class: "narrow", cell: (row) => (pod(row.target) ? explainButton("pods", pod(row.target)[1], pod(row.target)[2]) : "") },
    ];
  }

  #table() {
    const words = this.words.value.toLowerCase().split(/\s+/).filter(Boolean);
    const text = (row) => `${row.address} ${row.condition} ${LABELS[row.condition]} ${row.target ?? ""} ${row.node ?? ""} ${row.zone ?? ""} ${row.slice.name}`.toLowerCase();
    const matches = (row, word) => (word.startsWith("node:") ? word === `node:${row.node ?? ""}` : text(row).includes(word));
    this.list.show((this.endpoints ?? []).filter((row) => words.every((word) => matches(row, word))));
  }
}

function zoneTag(zone) {
  return zone ? h("span", { class: "tag zone" }, h("span", { class: `swatch ${zone.colour}`, "aria-hidden": "true" }, zone.letter), zone.name) : null;
}

/** Draws the hints as arrows from the zones that send traffic, on the left, to the zones of the endpoints, on the right. */
function flowPicture(zones, flows, endpoints) {
  const [row, width, top] = [56, 640, 34];
  const height = top + zones.length * row;
  const y = (name) => top + zones.findIndex((zone) => zone.name === name) * row + 18;
  const most = Math.max(1, ...flows.map((flow) => flow.count));
  const words = flows.map((flow) => `traffic from ${flow.to} to ${count(flow.count, "endpoint")} in ${flow.from || "no zone"}`).join("; ");
  const picture = s("svg", { viewBox: `0 0 ${width} ${height}`, class: "flow", role: "img", "aria-label": words || "no hints" },
    s("defs", null, s("marker", { id: "arrow", viewBox: "0 0 8 8", refX: "7", refY: "4", markerWidth: "9", markerHeight: "9", markerUnits: "userSpaceOnUse", orient: "auto" }, s("path", { d: "M0 0 L8 4 L0 8 z" }))),
    s("text", { x: 0, y: 12, class: "flow-head" }, "traffic from zone"), s("text", { x: width, y: 12, class: "flow-head end" }, "endpoints in zone"));
  // The arrows of one zone start or end side by side, in the order of the zones at their other ends.
  const order = (name) => zones.findIndex((zone) => zone.name === name);
  const placed = (mine, other, flow) => {
    const beside = flows.filter((one) => one.from && one[mine] === flow[mine]).sort((a, b) => order(a[other]) - order(b[other]));
    return y(flow[mine]) + (beside.indexOf(flow) - (beside.length - 1) / 2) * Math.min(13, 34 / beside.length);
  };
  for (const flow of flows) {
    if (!flow.from) continue;
    const [from, to] = [placed("to", "from", flow), placed("from", "to", flow)];
    const zone = zones.find((one) => one.name === flow.from);
    picture.append(s("path", { d: `M224 ${from} C 310 ${from}, 340 ${to}, 444 ${to}`, class: `flow-arrow ${zone.colour}${flow.from === flow.to ? "" : " across"}`, "stroke-width": 1.5 + (5 * flow.count) / most, "marker-end": "url(#arrow)" },
      s("title", null, `traffic from ${flow.to} to ${count(flow.count, "endpoint")} in ${flow.from}`)),
    s("text", { x: 220, y: from + 4, class: "flow-count" }, number(flow.count)));
  }
  for (const zone of zones) {
    const box = (x, text) => s("g", null, s("rect", { x, y: y(zone.name) - 18, width: 190, height: 36, rx: 6, class: `flow-box ${zone.colour}` }), s("text", { x: x + 12, y: y(zone.name) + 5, class: "flow-text" }, text));
    picture.append(box(0, shorten(zone.name, 22)), box(450, `${shorten(zone.name, 10)}: ${readyIn(zone, endpoints)}`));
  }
  return picture;
}

function readyIn(zone, endpoints) {
  const mine = endpoints.filter((endpoint) => endpoint.zone === zone.name);
  return `${number(mine.filter((endpoint) => endpoint.condition === "ready").length)} of ${number(mine.length)} ready`;
}

function shorten(text, most) {
  return text.length > most ? `${text.slice(0, most - 1)}…` : text;
}

function flowTable(flows, zones) {
  if (flows.length === 0) return null;
  const sorted = [...flows].sort((a, b) => (a.to + a.from < b.to + b.from ? -1 : 1));
  return h("details", { open: flows.length <= 9 }, h("summary", null, "The hints as a table"), h("table", null,
    h("thead", null, h("tr", null, h("th", { scope: "col" }, "Traffic from"), h("th", { scope: "col" }, "goes to endpoints in"), h("th", { scope: "col" }, "Endpoints"))),
    h("tbody", null, sorted.map((flow) => h("tr", null, h("td", null, zoneTag(zones.get(flow.to))), h("td", null, flow.from ? zoneTag(zones.get(flow.from)) : "no zone"), h("td", null, number(flow.count)))))));
}
