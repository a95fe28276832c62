// The latest outages, and the list of Services, with search, sorting, findings and endpoint counts.

import { throttled, count, field, h, number, set } from "./dom.js";
import { explainButton, objectLink } from "./explain.js";
import { findingTag } from "./explained.js";
import { List } from "./list.js";
import { endpointCounts, externalAddresses, portsText, searchText, serviceProblem, servicesWithEndpoint } from "./model.js";
import { OutagesCard } from "./outages.js";
import { locatePool } from "./ranges.js";

const TYPES = ["ClusterIP", "NodePort", "LoadBalancer", "ExternalName", "Headless"];
export const CONDITIONS = [
  { name: "ready", label: "ready" },
  { name: "serving", label: "terminating, still serving" },
  { name: "terminating", label: "terminating" },
  { name: "unready", label: "not ready" },
];

/** A Service's type as it is displayed. Only `clusterIP: None` is headless; a Service without an address is pending. */
export function typeOf(service) {
  return (service.ips ?? [])[0] === "None" ? "Headless" : service.type;
}

/** Shows the number of endpoints in each condition as a bar, and the number of ready ones as text. */
export function endpointBar(endpoints) {
  const total = endpoints ? endpoints.counts.reduce((sum, n) => sum + n, 0) : 0;
  if (total === 0) return h("span", { class: "muted" }, "No endpoints");
  const parts = CONDITIONS.map(({ name }, at) => {
    const part = h("span", { class: `condition-${name}` });
    part.style.flexGrow = endpoints.counts[at];
    return part;
  }).filter((_, at) => endpoints.counts[at] > 0);
  return [h("span", { class: "stack", "aria-hidden": "true" }, parts), h("span", { class: "mono" }, `${number(endpoints.counts[0])}/${number(total)}`), h("span", { class: "visually-hidden" }, " ready")];
}

/** The view of all Services. */
export class ServicesView {
  constructor(store, _, go) {
    this.store = store;
    this.go = go;
    this.search = h("input", { type: "search", id: "filter-services", autocomplete: "off", spellcheck: "false", placeholder: "namespace, name, address, port", oninput: () => this.#filtered() });
    this.type = h("select", { id: "type-services", onchange: () => this.#filtered() }, h("option", { value: "" }, "all"), TYPES.map((type) => h("option", { value: type }, type)));
    this.findingsOnly = h("input", { type: "checkbox", id: "wrong-services", onchange: () => this.#filtered() });
    this.summary = h("p", { class: "muted", role: "status" });
    this.list = new List(this.#columns(), { label: "Services", empty: "No matching Services.", height: 44, narrow: 80, class: "services-list" });
    this.outages = new OutagesCard();
    this.element = h("div", null, h("h1", { tabindex: "-1" }, "Services"), this.summary, this.outages.element,
      h("section", { class: "card", "aria-label": "All Services" },
        h("div", { class: "find wide" }, field("Search", this.search), field("Type", this.type), field("with findings only", this.findingsOnly)),
        this.list.element));
    this.update = throttled(200, () => this.#render());
  }

  destroy() {
    this.list.destroy();
    this.outages.destroy();
  }

  concernsLines() {
    return true;
  }

  concerns(kinds) {
    return kinds.has("services") || kinds.has("endpointslices") || kinds.has("findings");
  }

  show(route) {
    this.search.value = route.get("search") ?? "";
    this.type.value = route.get("type") ?? "";
    this.findingsOnly.checked = route.get("look") === "1";
    this.#render();
  }

  /** Stores the filter in the URL, so that it can be bookmarked and shared. */
  #filtered() {
    const query = new URLSearchParams();
    if (this.search.value) query.set("search", this.search.value);
    if (this.type.value) query.set("type", this.type.value);
    if (this.findingsOnly.checked) query.set("look", "1");
    this.go(`#/services${query.size ? `?${query}` : ""}`, true);
    this.update();
  }

  #columns() {
    const ready = (row) => row.endpoints?.counts[0] ?? 0;
    return [
      { label: "Service", sort: (row) => row.key, class: "wide", cell: ({ service }) => objectLink("services", service.ns, service.name) },
      { label: "Type", sort: (row) => typeOf(row.service), cell: ({ service }) => typeOf(service) },
      { label: "Cluster IPs", class: "mono", sort: (row) => row.service.ips?.[0] ?? "", cell: ({ service }) => addressLinks(service) },
      { label: "External", class: "mono", sort: (row) => externalText(row.service) || "~", cell: ({ service }) => externalCell(service) },
      { label: "Ports", class: "mono", cell: ({ service }) => portsText(service) },
      { label: "Endpoints", sort: ready, cell: ({ service, endpoints }) => (service.type === "ExternalName" ? "" : endpointBar(endpoints)) },
      { label: "Status", sort: rank, cell: ({ problem }) => (problem ? findingTag(problem) : "") },
      { label: "Why", class: "narrow", cell: ({ service }) => explainButton("services", service.ns, service.name) },
    ];
  }

  #render() {
    this.outages.update();
    const endpoints = this.store.derive("endpoints", ["endpointslices"], (rows) => endpointCounts(rows.endpointslices));
    const texts = this.store.derive("searchTexts", ["services"], (rows) => new Map([...rows.services].map(([key, service]) => [key, searchText(service)])));
    const words = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const byEndpoint = words.map((word) => servicesWithEndpoint(this.store.rows.endpointslices, word));
    const rows = [];
    let withFindings = 0;
    for (const [key, service] of this.store.rows.services) {
      const of = endpoints.get(key);
      const problem = this.store.findings(key)[0] ?? (this.store.checked ? null : serviceProblem(service, of));
      if (problem) withFindings += 1;
      if (this.findingsOnly.checked && !problem) continue;
      if (this.type.value && typeOf(service) !== this.type.value) continue;
      if (words.every((word, at) => texts.get(key).includes(word) || byEndpoint[at].has(key))) rows.push({ key, service, endpoints: of, problem });
    }
    rows.sort((a, b) => rank(a) - rank(b) || (a.key < b.key ? -1 : 1));
    const all = this.store.rows.services.size;
    const shown = rows.length === all ? "" : `${number(rows.length)} shown of `;
    if (this.store.reading) set(this.summary, "Loading…");
    else set(this.summary, `${shown}${count(all, "Service")}`, withFindings > 0 ? h("span", { class: "problem" }, `; ${number(withFindings)} with findings`) : "", ".", this.store.findingsError ? ` Findings are unavailable: ${this.store.findingsError}` : "");
    const pool = words.length === 1 && locatePool(this.store, words[0]);
    if (pool) this.summary.append(" ", h("a", { href: `#/addresses?${new URLSearchParams({ range: pool.id })}` }, `Open the load balancer pool ${pool.object}`));
    this.list.nothing.textContent = words.length > 0 ? `No Service matches “${this.search.value}”.` : "No matching Services.";
    this.list.show(rows);
  }
}

/** Orders the rows by their worst finding. */
function rank({ problem }) {
  return { Problem: 0, Warning: 1 }[problem?.severity] ?? 2;
}

function externalText(service) {
  return service.type === "ExternalName" ? service.externalName : externalAddresses(service).join(", ");
}

function externalCell(service) {
  return externalText(service) || (service.type === "LoadBalancer" ? h("span", { class: "muted" }, "pending") : null);
}

/** A Service's addresses, each a link to its place on the map. */
function addressLinks(service) {
  if (service.type !== "ExternalName" && (service.ips ?? []).length === 0) return h("span", { class: "muted" }, "pending");
  return (service.ips ?? []).filter((ip) => ip !== "None").map((ip, at) => [at > 0 ? ", " : "", h("a", { href: `#/find/address/${encodeURIComponent(ip)}` }, ip)]);
}
