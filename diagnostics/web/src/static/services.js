// The latest outages, and the list of Services, with search, sorting, findings and endpoint counts.

import { throttled, count, field, h, number, redraw } from "./dom.js";
import { explainButton, objectLink, poolUrl } from "./explain.js";
import { findingTag } from "./explained.js";
import { List, byValue } from "./list.js";
import { externalAddresses, parseAddress, portsText, searchText, servicesWithEndpoint, typedValue } from "./model.js";
import { OutagesCard } from "./outages.js";
import { findPools } from "./pools.js";
import { store } from "./store.js";

const MAX_POOLS = 5;
const EXPECTED = "Search for a name, a DNS name, an IP address, a port from 1 to 65535, or the code or severity of a finding.";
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

/** Shows the number of pods in each condition as a bar, and the number of ready ones as text. */
function endpointBar(counts) {
  const total = counts.reduce((sum, n) => sum + n, 0);
  if (total === 0) return h("span", { class: "muted" }, "No endpoints");
  const parts = CONDITIONS.map(({ name }, at) => {
    const part = h("span", { class: `condition-${name}` });
    part.style.flexGrow = counts[at];
    return part;
  }).filter((_, at) => counts[at] > 0);
  return [h("span", { class: "stack", "aria-hidden": "true" }, parts), h("span", { class: "mono" }, `${number(counts[0])}/${number(total)}`), h("span", { class: "visually-hidden" }, " ready")];
}

/** The view of all Services. */
export class ServicesView {
  constructor(_, go) {
    this.go = go;
    this.search = h("input", { type: "search", id: "filter-services", autocomplete: "off", spellcheck: "false", placeholder: "name, address, port, finding", oninput: () => this.#filtered() });
    this.type = h("select", { id: "type-services", onchange: () => this.#filtered() }, h("option", { value: "" }, "all"), TYPES.map((type) => h("option", { value: type }, type)));
    this.findingsOnly = h("input", { type: "checkbox", id: "wrong-services", onchange: () => this.#filtered() });
    this.summary = h("div", { class: "muted" });
    this.list = new List(this.#columns(), { label: "Services", empty: "No matching Services.", class: "services-list" });
    this.outages = new OutagesCard();
    this.element = h("div", null, h("h1", { tabindex: "-1" }, "Services"), this.summary, this.outages.element,
      h("section", { class: "card", "aria-label": "All Services" },
        h("div", { class: "find wide" }, field("Search", this.search), field("Type", this.type), field("with findings only", this.findingsOnly)),
        this.list.element));
    this.update = throttled(200, () => this.element.isConnected && this.#render());
  }

  destroy() {
    this.list.destroy();
    this.outages.destroy();
  }

  concernsLines() {
    return true;
  }

  concerns(kinds) {
    return kinds.has("services") || kinds.has("endpointslices") || kinds.has("servicepools") || kinds.has("findings");
  }

  show(route) {
    this.search.value = route.get("search") ?? "";
    this.type.value = route.get("type") ?? "";
    this.findingsOnly.checked = route.get("look") === "1";
    // The result of a search comes first.
    this.outages.element.hidden = route.has("search");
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
    const byAddress = (text) => byValue(parseAddress(text ?? ""));
    return [
      { label: "Service", sort: (row) => row.key, class: "name", cell: ({ service }) => objectLink("services", service.ns, service.name) },
      { label: "Type", sort: (row) => typeOf(row.service), cell: ({ service }) => typeOf(service) },
      { label: "Cluster IPs", class: "mono address", sort: (row) => byAddress(row.service.ips?.[0]), cell: ({ service }) => addressLinks(service) },
      { label: "External", class: "mono", sort: (row) => byAddress(externalAddresses(row.service)[0]), cell: ({ service }) => externalCell(service) },
      { label: "Ports", class: "mono", cell: ({ service }) => portsText(service).split(", ").map((port) => h("p", { class: "address" }, port)) },
      { label: "Endpoints", class: "address", sort: (row) => row.service.counts[0], cell: ({ service }) => (service.type === "ExternalName" ? null : endpointBar(service.counts)) },
      { label: "Status", sort: rank, cell: ({ findings: [worst] }) => worst && findingTag(worst) },
      { label: "Why", class: "narrow", cell: ({ service }) => explainButton("services", service.ns, service.name) },
    ];
  }

  #render() {
    this.outages.update();
    const checked = store.findings.get();
    const words = this.search.value.toLowerCase().split(/\s+/).filter(Boolean).map((word) => typedValue(word) ?? word);
    const byEndpoint = words.map((word) => servicesWithEndpoint(store.rows.endpointslices, word));
    const all = [...store.rows.services].map(([key, service]) => ({ key, service, findings: checked?.byService.get(key) ?? [] }));
    const rows = all.filter(({ key, service, findings }) => {
      if ((this.findingsOnly.checked && findings.length === 0) || (this.type.value && typeOf(service) !== this.type.value)) return false;
      const text = words.length > 0 && `${searchText(service)} ${findings.map(({ code, severity }) => `${code} ${severity}`).join(" ").toLowerCase()}`;
      return words.every((word, at) => text.includes(word) || byEndpoint[at].has(key));
    });
    rows.sort((a, b) => rank(a) - rank(b) || (a.key < b.key ? -1 : 1));
    const shown = rows.length === all.length ? "" : `${number(rows.length)} shown of `;
    const withFindings = all.filter((row) => row.findings.length > 0).length;
    const verdict = withFindings > 0 ? h("span", { class: "problem" }, `; ${number(withFindings)} with findings`) : !checked && "; not checked yet";
    const pools = words.length === 1 ? findPools(words[0]).slice(0, MAX_POOLS) : [];
    redraw(this.summary, h("p", { role: "status" }, store.reading ? "Loading…" : [`${shown}${count(all.length, "Service")}`, verdict, "."]),
      store.findings.error && h("p", { class: "problem" }, `The findings are not updated: ${store.findings.error}`),
      checked?.unknown.length > 0 && h("details", null, h("summary", null, `Not checked: ${checked.unknown.map((gap) => gap.kind).join(", ")}`),
        checked.unknown.map(({ kind, why, means }) => h("p", null, `${kind}: ${why}; ${means}.`))),
      pools.map(({ kind, name }) => h("p", null, h("a", { href: poolUrl(kind, name) }, `Open the ${kind} ${name}`))));
    this.list.nothing.textContent = store.reading ? "Loading…" : words.length > 0 ? `No Service matches “${this.search.value}”. ${EXPECTED}` : "No matching Services.";
    this.list.show(rows);
  }
}

/** Orders the rows by their worst finding. */
function rank({ findings }) {
  return { Problem: 0, Warning: 1 }[findings[0]?.severity] ?? 2;
}

function externalCell(service) {
  const names = service.type === "ExternalName" ? [service.externalName] : externalAddresses(service);
  if (names.length === 0 && service.type === "LoadBalancer") return h("span", { class: "muted" }, "pending");
  return names.map((name) => h("p", null, name));
}

/** A Service's addresses, each a link to its place on the map. */
function addressLinks(service) {
  if (service.type !== "ExternalName" && (service.ips ?? []).length === 0) return h("span", { class: "muted" }, "pending");
  return (service.ips ?? []).filter((ip) => ip !== "None").map((ip) => h("p", null, h("a", { href: `#/find/address/${encodeURIComponent(ip)}` }, ip)));
}
