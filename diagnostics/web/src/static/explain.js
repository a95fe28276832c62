// Links to objects, and the drawer that explains an object's state.

import { h, redraw, set, throttled } from "./dom.js";
import { explanation } from "./explained.js";
import { fetchJson, store } from "./store.js";

const EXPLAIN_KINDS = {
  services: "service", endpointslices: "endpointslice", ipaddresses: "ip", servicecidrs: "servicecidr", nodeports: "node-port", pods: "pod",
};
const NAMES = {
  services: "Service", endpointslices: "EndpointSlice", ipaddresses: "IPAddress", servicecidrs: "ServiceCIDR", nodeports: "NodePort",
  nodeportranges: "NodePortRange", servicepools: "ServicePool", loadbalancerpools: "LoadBalancerPool", ipaddresspools: "IPAddressPool", nodes: "Node", pods: "Pod",
};

/** The resources of the pools, by kind. */
export const POOLS = { ServicePool: "servicepools", LoadBalancerPool: "loadbalancerpools", IPAddressPool: "ipaddresspools" };

/** The URL of a pool's view. */
export function poolUrl(kind, name) {
  return `#/pool/${kind}/${encodeURIComponent(name)}`;
}

/** An object's name, as a link if it is a Service or a ServicePool. */
export function objectLink(kind, ns, name) {
  const href = kind === "services" ? `#/service/${encodeURIComponent(ns)}/${encodeURIComponent(name)}`
    : kind === "servicepools" ? poolUrl("ServicePool", name) : null;
  return h(href ? "a" : "span", { href, class: "object" }, ns && [h("span", { class: "muted" }, `${ns}/`), h("wbr")], name);
}

/** A link to the Service with this `namespace/name`. */
export function serviceLink(key) {
  const [ns, name] = key.split("/");
  return objectLink("services", ns, name);
}

/** A button that opens the explanation of an object. */
export function explainButton(kind, ns, name) {
  const what = `${NAMES[kind] ?? kind} ${ns ? `${ns}/` : ""}${name}`;
  return h("button", { type: "button", class: "why", "aria-label": `why? Explain ${what}`, title: `Explain ${what}`, onclick: () => drawer.open(kind, ns, name) }, "why?");
}

class Drawer {
  constructor() {
    this.title = h("h2", { tabindex: "-1" });
    this.content = h("div", { class: "explained" });
    this.status = h("p", { class: "muted", role: "status" });
    this.close = h("button", { type: "button", onclick: () => this.dialog.close() }, "Close");
    this.dialog = h("dialog", { class: "drawer", "aria-labelledby": "explained-title", onclick: (event) => {
      if (event.target === this.dialog) this.dialog.close();
    } }, h("div", { class: "drawer-inside" }, h("div", { class: "head" }, this.title, this.close), this.status, this.content));
    this.title.id = "explained-title";
    this.update = throttled(2000, () => this.#load());
  }

  /** Opens the drawer, and cancels an explanation that is still loading. */
  show(title, content) {
    this.subject = null;
    set(this.title, title);
    set(this.content, content);
    this.status.textContent = "";
    if (!this.dialog.open) this.dialog.showModal();
    this.title.focus();
  }

  open(kind, ns, name) {
    this.show([`${NAMES[kind] ?? kind} `, h("span", { class: "mono" }, ns ? `${ns}/${name}` : name)], null);
    this.subject = { kind, path: [ns, name].filter(Boolean).map(encodeURIComponent).join("/") };
    this.status.textContent = "Loading…";
    this.#load();
  }

  async #load() {
    const { subject } = this;
    if (!subject || !this.dialog.open) return;
    if (subject.isLoading) return this.update();
    const explained = EXPLAIN_KINDS[subject.kind];
    subject.isLoading = true;
    const value = await fetchJson(explained ? `explain/${explained}/${subject.path}` : `object/${subject.kind}/${subject.path}`).catch((error) => error);
    subject.isLoading = false;
    if (this.subject !== subject) return;
    const isError = value instanceof Error;
    this.status.textContent = isError ? `Not updated: ${value.message}` : explained ? "" : "Stored object, without annotations:";
    if (!isError) redraw(this.content, explained ? explanation(value, tree) : tree(value));
    else if (value.status === 404 || !this.content.firstChild) [this.status.textContent, this.content.textContent] = [value.message, ""];
  }
}

const drawer = new Drawer();
document.body.append(drawer.dialog);
store.addEventListener("change", drawer.update);
// An explanation also depends on pods and Events, which are not watched.
setInterval(drawer.update, 10000);

/** Opens the drawer for an object. */
export function explain(kind, ns, name) {
  drawer.open(kind, ns, name);
}

/** Opens the drawer with other content than an explanation. */
export function showInDrawer(title, content) {
  drawer.show(title, content);
}

/** Closes the drawer, for example when the view changes. */
export function dismiss() {
  if (drawer.dialog.open) drawer.dialog.close();
}

/** A value as nested lists of names and values. */
export function tree(value) {
  if (Array.isArray(value)) {
    if (value.length === 0) return h("span", { class: "muted" }, "none");
    if (value.every((item) => typeof item !== "object" || item === null)) return h("span", { class: "mono" }, value.join(", "));
    return h("ol", { class: "tree" }, value.map((item) => h("li", null, tree(item))));
  }
  if (value !== null && typeof value === "object") {
    const members = Object.entries(value);
    if (members.length === 0) return h("span", { class: "muted" }, "empty");
    return h("dl", { class: "tree" }, members.map(([name, member]) => {
      return h("div", { class: typeof member === "object" && member !== null && !isFlat(member) ? "deep" : "flat" }, h("dt", null, name), h("dd", null, tree(member)));
    }));
  }
  return h("span", { class: "mono" }, value === null ? "null" : String(value));
}

function isFlat(value) {
  return Array.isArray(value) && value.every((item) => typeof item !== "object" || item === null);
}
