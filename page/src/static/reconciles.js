// A searchable list of this process's reconciles and allocations, newest first. Opening a line shows all of its fields.

import { throttled, count, field, h, number, set } from "./dom.js";
import { explainButton, objectLink } from "./explain.js";
import { decisionOf, timeButton, withoutRepeats } from "./lines.js";
import { List } from "./list.js";

/** Returns the object that a log line is about, if its fields identify one. */
function objectOf(fields) {
  if (fields.namespace && fields.service) return { kind: "services", ns: fields.namespace, name: fields.service };
  const named = /^(?:service )?([a-z0-9-]+)\/([a-z0-9-]+)$/.exec(fields.object ?? fields.key ?? "");
  if (named) return { kind: "services", ns: named[1], name: named[2] };
  if (fields.servicecidr) return { kind: "servicecidrs", ns: "", name: fields.servicecidr };
  return fields.object ? { kind: null, ns: "", name: fields.object } : null;
}

function keyOf(object) {
  return object && `${object.ns}/${object.name}`;
}

/** The view of all lines. */
export class ReconcilesView {
  constructor(store, _, go) {
    this.store = store;
    this.go = go;
    this.paused = null;
    this.search = h("input", { type: "search", id: "filter-lines", autocomplete: "off", spellcheck: "false", placeholder: "object, controller, trigger, decision", oninput: () => this.#filtered() });
    this.controller = h("select", { id: "controller-lines", onchange: () => this.#render() });
    this.pause = h("button", { type: "button", "aria-pressed": "false", onclick: () => this.#pause() }, "Pause");
    this.summary = h("p", { class: "muted" });
    this.list = new List(this.#columns(), { label: "Reconciles, newest first", empty: "No matching reconciles.", height: 46, narrow: 140, class: "lines-list" });
    this.element = h("div", null, h("h1", { tabindex: "-1" }, "Reconciles"), this.summary,
      h("section", { class: "card", "aria-label": "Lines" },
        h("div", { class: "find wide" }, field("Search", this.search), field("Controller", this.controller), this.pause),
        this.list.element));
    this.update = throttled(200, () => this.#render());
  }

  destroy() {
    this.list.destroy();
  }

  concerns() {
    return false;
  }

  concernsLines() {
    return true;
  }

  show(route) {
    this.search.value = route.get("search") ?? "";
    this.#render();
  }

  #filtered() {
    this.go(this.search.value ? `#/reconciles?${new URLSearchParams({ search: this.search.value })}` : "#/reconciles", true);
    this.update();
  }

  #pause() {
    this.paused = this.paused ? null : [...this.store.lines];
    this.pause.setAttribute("aria-pressed", String(this.paused !== null));
    this.#render();
  }

  #columns() {
    return [
      { label: "Time (UTC)", cell: ({ line }) => timeButton(line) },
      { label: "Object", class: "wide", cell: ({ object }) => (object ? objectLink(object.kind, object.ns, object.name) : "") },
      { label: "Decision", class: "wide two-lines", cell: ({ line }) => decisionOf(line) },
      { label: "Trigger", class: "two-lines", cell: ({ line }) => h("span", { title: line.fields.trigger ?? "" }, line.fields.trigger ?? "") },
      { label: "Controller", cell: ({ line }) => h("span", { class: "muted" }, (line.fields.controller ?? "").replace(/-controller$/, "")) },
      { label: "Why", class: "narrow", cell: ({ object }) => (object?.kind ? explainButton(object.kind, object.ns, object.name) : "") },
    ];
  }

  #render() {
    const lines = this.paused ?? this.store.lines;
    const controllers = [...new Set(lines.map((line) => line.fields.controller).filter(Boolean))].sort();
    const known = [...this.controller.options].slice(1).map((option) => option.value);
    if (known.join() !== controllers.join()) {
      const chosen = this.controller.value;
      set(this.controller, h("option", { value: "" }, "all"), controllers.map((name) => h("option", { value: name }, name)));
      this.controller.value = controllers.includes(chosen) ? chosen : "";
    }
    const words = this.search.value.toLowerCase().split(/\s+/).filter(Boolean);
    for (const line of lines) line.row ??= { key: line.n, line, object: objectOf(line.fields) };
    // The full name of a Service selects only that Service, and not those whose names begin with it.
    const isService = (word) => this.store.rows.services.has(word) || lines.some((line) => keyOf(line.row.object) === word);
    const tests = words.map((word) => (isService(word) ? (line) => keyOf(line.row.object) === word : (line) => line.text.includes(word)));
    const rows = [];
    const candidates = this.controller.value ? lines : withoutRepeats(lines);
    for (const line of candidates.toReversed()) {
      if (this.controller.value && line.fields.controller !== this.controller.value) continue;
      line.text ??= `${Object.values(line.fields).join(" ").toLowerCase()} ${keyOf(line.row.object) ?? ""}`;
      if (tests.every((test) => test(line))) rows.push(line.row);
    }
    set(this.summary, this.paused ? "Paused. " : "", rows.length === lines.length ? count(lines.length, "line") : `${number(rows.length)} shown of ${count(lines.length, "line")}`, ".");
    this.list.show(rows);
  }
}
