// Links to objects, and the drawer that explains an object's state.

import { h, set } from "./dom.js";
import { explanation } from "./explained.js";
import { fetchJson } from "./store.js";

const EXPLAIN_KINDS = {
  services: "service", endpointslices: "endpointslice", ipaddresses: "ip", servicecidrs: "servicecidr", nodeports: "node-port", pods: "pod",
};
const NAMES = {
  services: "Service", endpointslices: "EndpointSlice", ipaddresses: "IPAddress", servicecidrs: "ServiceCIDR", nodeports: "NodePort",
  nodeportranges: "NodePortRange", servicepools: "ServicePool", loadbalancerpools: "LoadBalancerPool", ipaddresspools: "IPAddressPool", nodes: "Node", pods: "Pod",
};

let explains = () => false;

/** Returns the URL of an object's view, or null if it has none. */
function viewOf(kind, ns, name) {
  return kind === "services" ? `#/service/${encodeURIComponent(ns)}/${encodeURIComponent(name)}` : null;
}

/** An object's name, as a link if the object has a view. */
export function objectLink(kind, ns, name) {
  // In a list, the namespace is shortened before the name.
  const text = [ns && h("span", { class: "muted" }, ns), h("span", { class: "object-name" }, ns && h("span", { class: "muted" }, "/"), name)];
  const view = viewOf(kind, ns, name);
  return h(view ? "a" : "span", { href: view, class: "object", title: ns ? `${ns}/${name}` : name }, text);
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
  }

  /** Opens the drawer, and cancels an explanation that is still loading. */
  show(title, content) {
    this.request = null;
    set(this.title, title);
    set(this.content, content);
    this.status.textContent = "";
    if (!this.dialog.open) this.dialog.showModal();
    this.title.focus();
  }

  async open(kind, ns, name) {
    const path = ns ? `${encodeURIComponent(ns)}/${encodeURIComponent(name)}` : encodeURIComponent(name);
    this.show([`${NAMES[kind] ?? kind} `, h("span", { class: "mono" }, ns ? `${ns}/${name}` : name)], null);
    const request = Symbol("request");
    this.request = request;
    this.status.textContent = "Loading…";
    try {
      const explained = await this.#explanation(kind, path);
      if (this.request !== request) return;
      this.status.textContent = explained.why ? "" : "Stored object, without annotations:";
      set(this.content, explained.why ? explanation(explained.why, tree) : tree(explained.object));
    } catch (error) {
      if (this.request === request) this.status.textContent = error.message;
    }
  }

  async #explanation(kind, path) {
    if (explains() && EXPLAIN_KINDS[kind]) return { why: await fetchJson(`explain/${EXPLAIN_KINDS[kind]}/${path}`) };
    return { object: await fetchJson(`object/${kind}/${path}`) };
  }
}

const drawer = new Drawer();

/** Adds the drawer to the page. `can` returns whether the server supports explanations. */
export function install(parent, can) {
  explains = can;
  parent.append(drawer.dialog);
}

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
