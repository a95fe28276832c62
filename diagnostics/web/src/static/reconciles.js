// A searchable list of this process's reconciles and allocations, newest first. Opening a line shows all of its fields.

import { throttled, count, field, h, number, redraw, set } from "./dom.js";
import { explainButton, objectLink } from "./explain.js";
import { decisionOf, showLine, timeButton, withoutRepeats } from "./lines.js";
import { List } from "./list.js";
import { store } from "./store.js";

/** Returns the object that a log line is about, if its fields identify one. */
function objectOf(fields) {
  if (fields.namespace && fields.service) return { kind: "services", ns: fields.namespace, name: fields.service };
  const named = /^(?:service )?([a-z0-9-]+)\/([a-z0-9-]+)$/.exec(fields.object ?? fields.key ?? "");
  if (named) return { kind: "services", ns: named[1], name: named[2] };
  if (fields.servicecidr) return { kind: "servicecidrs", ns: "", name: fields.servicecidr };
  if (fields.nodeportrange) return { kind: "nodeportranges", ns: "", name: fields.nodeportrange };
  if (fields.servicepool) return { kind: "servicepools", ns: "", name: fields.servicepool };
  // The field `pool` names a LoadBalancerPool or an IPAddressPool.
  const name = fields.object ?? fields.pool;
  return name ? { kind: null, ns: "", name } : null;
}

function keyOf(object) {
  return object && `${object.ns}/${object.name}`;
}

/** Explains a line's object. A Service that was rejected or deleted has no explanation, so the line itself is shown. */
function whyButton({ line, object }) {
  if (!object?.kind) return null;
  const exists = object.kind !== "services" || store.rows.services.has(keyOf(object));
  if (exists && !line.fields.message?.startsWith("rejected")) return explainButton(object.kind, object.ns, object.name);
  return h("button", { type: "button", class: "why", "aria-label": `why? Show line ${line.n}`, onclick: () => showLine(line) }, "why?");
}

/** The view of all lines. */
export class ReconcilesView {
  constructor(_, go) {
    this.go = go;
    this.paused = null;
    this.search = h("input", { type: "search", id: "filter-lines", autocomplete: "off", spellcheck: "false", placeholder: "object, controller, trigger, decision", oninput: () => this.#filtered() });
    this.controller = h("select", { id: "controller-lines", onchange: () => this.#filtered() });
    this.pause = h("button", { type: "button", "aria-pressed": "false", onclick: () => this.#pause() }, "Pause");
    this.summary = h("p", { class: "muted" });
    this.list = new List(this.#columns(), { label: "Reconciles, newest first", empty: "No matching reconciles.", class: "lines-list" });
    this.element = h("div", null, h("h1", { tabindex: "-1" }, "Reconciles"), this.summary,
      h("section", { class: "card", "aria-label": "Lines" },
        h("div", { class: "find wide" }, field("Search", this.search), field("Controller", this.controller), this.pause),
        this.list.element));
    this.update = throttled(200, () => this.element.isConnected && this.#render());
  }

  destroy() {
    this.list.destroy();
  }

  concerns(kinds) {
    return kinds.has("services");
  }

  concernsLines() {
    return true;
  }

  show(route) {
    this.search.value = route.get("search") ?? "";
    this.chosen = route.get("controller") ?? "";
    this.#render();
  }

  #filtered() {
    this.chosen = this.controller.value;
    const query = new URLSearchParams(Object.entries({ search: this.search.value, controller: this.chosen }).filter(([, value]) => value));
    this.go(`#/reconciles${query.size ? `?${query}` : ""}`, true);
    this.update();
  }

  #pause() {
    this.paused = this.paused ? null : [...store.lines];
    this.pause.setAttribute("aria-pressed", String(this.paused !== null));
    this.#render();
  }

  #columns() {
    return [
      { label: "Time (UTC)", class: "address", cell: ({ line }) => timeButton(line) },
      { label: "Object", class: "name", cell: ({ object }) => object && objectLink(object.kind, object.ns, object.name) },
      { label: "Decision", class: "sentence", cell: ({ line }) => decisionOf(line) },
      { label: "Trigger", class: "sentence muted", cell: ({ line }) => line.fields.trigger },
      { label: "Controller", class: "muted", cell: ({ line }) => line.fields.controller?.replace(/-controller$/, "") },
      { label: "Why", class: "narrow", cell: whyButton },
    ];
  }

  #render() {
    const lines = this.paused ?? store.lines;
    const controllers = [...new Set([this.chosen, ...lines.map((line) => line.fields.controller)].filter(Boolean))].sort();
    redraw(this.controller, h("option", { value: "" }, "all"), controllers.map((name) => h("option", { value: name }, name)));
    if (this.controller.value !== this.chosen) this.controller.value = this.chosen;
    const words = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    for (const line of lines) line.row ??= { key: line.n, line, object: objectOf(line.fields) };
    // The full name of a Service selects only that Service, and not those whose names begin with it.
    const isService = (word) => store.rows.services.has(word) || lines.some((line) => keyOf(line.row.object) === word);
    const tests = words.map((word) => (isService(word) ? (line) => keyOf(line.row.object) === word : (line) => line.text.includes(word)));
    const rows = [];
    const candidates = this.chosen ? lines : withoutRepeats(lines);
    for (const line of candidates.toReversed()) {
      if (this.chosen && line.fields.controller !== this.chosen) continue;
      line.text ??= [line.level, ...Object.values(line.fields), keyOf(line.row.object)].join(" ").toLowerCase();
      if (tests.every((test) => test(line))) rows.push(line.row);
    }
    set(this.summary, this.paused ? "Paused. " : "", rows.length === candidates.length ? "" : `${number(rows.length)} shown of `, count(candidates.length, "line"), ".");
    this.list.show(rows);
  }
}
