// The view of one Service: the path of a request, its timeline, and a table of its endpoints.

import { throttled, category, field, h, set, ticking } from "./dom.js";
import { explain, explainButton } from "./explain.js";
import { List, byValue } from "./list.js";
import { parseAddress } from "./model.js";
import { RequestPath } from "./path.js";
import { drawnFindings } from "./path-model.js";
import { CONDITIONS, typeOf } from "./services.js";
import { fetchJson, store } from "./store.js";
import { TimelineCard } from "./timeline.js";

/** Matches an endpoint's target if it is a pod. The targets of other kinds start with the kind. */
const POD = /^([^/A-Z]+)\/([^/]+)$/;
const LABELS = Object.fromEntries(CONDITIONS.map(({ name, label }) => [name, label]));

/** Returns the zones sorted by name, each with a colour and a letter. Endpoints without a zone add no entry. */
function zonesOf(endpoints) {
  const names = new Set([...store.rows.nodes.values()].map((node) => node.zone).filter(Boolean));
  for (const endpoint of endpoints) {
    if (endpoint.zone) names.add(endpoint.zone);
    (endpoint.zones ?? []).forEach((zone) => names.add(zone));
  }
  return new Map([...names].sort().map((name, n) => [name, { name, ...category(n) }]));
}

/** The view of one Service. */
export class ServiceView {
  constructor() {
    this.slices = [];
    this.reads = 0;
    this.title = h("h1", { tabindex: "-1" });
    this.path = new RequestPath({ openPod: (pod) => this.#openPod(pod), openNode: (name) => this.#filter(`node:${name}`) });
    this.path.element.hidden = true;
    this.timeline = new TimelineCard();
    this.search = h("input", { type: "search", id: "filter-endpoints", autocomplete: "off", spellcheck: "false", placeholder: "pod, address, node", oninput: () => this.#table() });
    this.list = new List(this.#columns(), { label: "Endpoints", empty: "No endpoints.", class: "endpoints-list" });
    const table = h("section", { class: "card", "aria-label": "Endpoints" }, h("div", { class: "head" }, h("h2", null, "Endpoints"), h("div", { class: "find" }, field("Filter", this.search))), this.list.element);
    this.status = h("p", { class: "subtitle", role: "status" });
    this.element = h("div", null, h("p", { class: "up" }, h("a", { href: "#/services" }, "All Services")), h("div", { class: "title-row" }, this.title, this.status, h("p", { class: "subtitle" }, ticking(() => store.findings.describeAge()))), this.path.element, this.timeline.element, table);
    this.update = throttled(1000, () => this.element.isConnected && !store.isStale && this.#read());
  }

  destroy() {
    this.list.destroy();
    this.path.destroy();
    this.timeline.destroy();
  }

  /** Whether one of these log lines is about this Service or about the leader election. */
  concernsLines(lines) {
    return lines.some(({ fields }) => fields.lease || (fields.namespace === this.ns && fields.service === this.name));
  }

  /** Whether this Service, one of its slices, or a node changed. */
  concerns(kinds) {
    if (kinds.has("findings")) return this.#findingsStamp() !== this.drawnFindings;
    if (kinds.has("nodes")) return true;
    if (!kinds.has("services") && !kinds.has("endpointslices")) return false;
    return this.#stamp() !== this.stamp;
  }

  #findingsStamp() {
    return JSON.stringify([store.findings.get()?.byService.get(this.key), store.findings.error, this.#areFindingsCurrent()]);
  }

  /** Whether the findings come from a check that began after the last change of the drawn slices. */
  #areFindingsCurrent() {
    const checked = store.findings.value?.slices.filter((slice) => slice.ns === this.ns && slice.service === this.name);
    const versions = (slices) => slices.map((slice) => `${slice.name}@${slice.version}`).sort().join();
    return Boolean(checked) && !store.findings.isInherited && versions(checked) === versions(this.slices);
  }

  #stamp() {
    const parts = [JSON.stringify(store.rows.services.get(this.key) ?? null)];
    for (const [key, slice] of store.rows.endpointslices) if (slice.ns === this.ns && slice.service === this.name) parts.push(`${key}@${slice.version}`);
    return parts.join();
  }

  show(_, [ns, name]) {
    [this.ns, this.name, this.key] = [ns, name, `${ns}/${name}`];
    set(this.title, h("span", { class: "muted" }, `${ns}/`), name, " ", explainButton("services", ns, name));
    this.timeline.setService(ns, name);
    this.#read();
  }

  async #read() {
    this.reads += 1;
    const read = this.reads;
    this.stamp = this.#stamp();
    if (read === 1) this.status.textContent = "Loading…";
    this.timeline.load();
    try {
      const view = await fetchJson(`service/${encodeURIComponent(this.ns)}/${encodeURIComponent(this.name)}`);
      // A slow response must not replace a later one.
      if (read < this.lastShown) return;
      this.lastShown = read;
      this.slices = view.slices;
      this.object = view.object;
      this.#render();
    } catch (error) {
      if (!store.isStale || !this.lastShown) this.status.textContent = error.message;
    }
  }

  #render() {
    this.endpoints = this.slices.flatMap((slice) => slice.endpoints.map((endpoint, at) => ({ ...endpoint, slice, key: `${slice.name} ${at}` })));
    this.zones = zonesOf(this.endpoints);
    this.#drawPath();
    this.#table();
  }

  #drawPath() {
    const service = store.rows.services.get(this.key);
    this.path.element.hidden = !service;
    if (!service) {
      this.status.textContent = this.object ? "Loading…" : "Service not found.";
      return;
    }
    const checked = store.findings.get();
    const findings = drawnFindings(checked?.byService.get(this.key) ?? [], this.#areFindingsCurrent());
    this.drawnFindings = this.#findingsStamp();
    const summary = [typeOf(service), service.assignment, service.deleting && "being deleted", checked ? !this.#areFindingsCurrent() && "checking…" : "not checked yet", store.findings.error && `the findings are not updated: ${store.findings.error}`].filter(Boolean).join(" · ");
    if (this.status.textContent !== summary) this.status.textContent = summary;
    this.path.show(service, this.slices, findings, store.rows.nodes);
  }

  #openPod({ target, address }) {
    const pod = POD.exec(target ?? "");
    if (pod) explain("pods", pod[1], pod[2]);
    else this.#filter(address);
  }

  #filter(text) {
    this.search.value = text;
    this.#table();
    this.search.focus();
  }

  #columns() {
    const pod = (target) => POD.exec(target ?? "");
    return [
      { label: "Address", class: "mono address", sort: (row) => byValue(parseAddress(row.address)), cell: (row) => row.address },
      { label: "Condition", sort: (row) => row.condition, cell: (row) => [h("span", { class: `dot condition-${row.condition}`, "aria-hidden": "true" }), LABELS[row.condition]] },
      { label: "Pod", sort: (row) => row.target ?? "", cell: (row) => row.target },
      { label: "Node", sort: (row) => row.node ?? "", cell: (row) => row.node ?? "" },
      { label: "Zone", sort: (row) => row.zone ?? "", cell: (row) => (row.zone ? zoneTag(this.zones.get(row.zone)) : h("span", { class: "muted" }, "none")) },
      { label: "Hints", cell: (row) => [(row.zones ?? []).map((zone) => zoneTag(this.zones.get(zone))), row.nodes?.length ? ` ${row.nodes.join(", ")}` : ""] },
      { label: "Why", class: "narrow", cell: (row) => (pod(row.target) ? explainButton("pods", pod(row.target)[1], pod(row.target)[2]) : null) },
    ];
  }

  #table() {
    const words = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const text = (row) => `${row.address} ${row.condition} ${LABELS[row.condition]} ${row.target ?? ""} ${row.node ?? ""} ${row.zone ?? ""} ${row.slice.name}`.toLowerCase();
    const matches = (row, word) => (word.startsWith("node:") ? word === `node:${row.node ?? ""}` : text(row).includes(word));
    this.list.show((this.endpoints ?? []).filter((row) => words.every((word) => matches(row, word))));
  }
}

function zoneTag(zone) {
  return zone ? h("span", { class: "tag zone" }, h("span", { class: `swatch ${zone.colour}`, "aria-hidden": "true" }, zone.letter), zone.name) : null;
}
