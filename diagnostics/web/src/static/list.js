// A table of any length. It draws its first rows, and more as the viewer scrolls down. Cells wrap, so nothing is cut.

import { h, number, redraw, remember } from "./dom.js";

const PAGE_ROWS = 50;

/** columns: [{ label, cell(row) -> children, sort?(row) -> value, class? }]; options: label, empty, class. */
export class List {
  #rows = [];
  /** The element of each drawn row, by its key. */
  #drawn = new Map();

  constructor(columns, options) {
    this.columns = columns;
    this.label = options.label;
    this.state = history.state?.[this.label] ?? { column: -1, isDescending: false, limit: PAGE_ROWS };
    this.header = h("div", { class: "list-row list-header", role: "row", "aria-rowindex": "1" }, columns.map((column, at) => h("div", { role: "columnheader" },
      column.sort ? h("button", { type: "button", class: "sort", onclick: () => this.#sortBy(at) }, column.label, h("span", { class: "arrow", "aria-hidden": "true" })) : column.label)));
    this.body = h("div", { class: "list-body", role: "rowgroup" });
    this.table = h("div", { class: `list ${options.class}`, role: "table", "aria-label": this.label, hidden: true }, this.header, this.body);
    this.nothing = h("p", { class: "nothing", hidden: true }, options.empty);
    this.more = h("button", { type: "button", class: "more", hidden: true, onclick: () => this.#change({ limit: this.state.limit + 4 * PAGE_ROWS }) });
    this.element = h("div", null, this.table, this.nothing, this.more);
    this.observer = new IntersectionObserver(([entry]) => entry.isIntersecting && this.more.click());
    // A list that other content follows grows only on request, because that content would be out of reach.
    if (!options.isFollowed) this.observer.observe(this.more);
  }

  destroy() {
    this.observer.disconnect();
  }

  #sortBy(column) {
    const isAgain = this.state.column === column;
    this.#change({ column: isAgain && this.state.isDescending ? -1 : column, isDescending: isAgain && !this.state.isDescending });
  }

  #change(state) {
    Object.assign(this.state, state);
    remember({ [this.label]: this.state });
    this.show(this.#rows);
  }

  /** Shows these rows. Each has a `key` that identifies it across updates. */
  show(rows) {
    this.#rows = rows;
    const { column, isDescending, limit } = this.state;
    if (!history.state?.[this.label]) remember({ [this.label]: this.state });
    this.columns.forEach(({ sort }, at) => {
      if (sort) this.header.children[at].ariaSort = at !== column ? "none" : isDescending ? "descending" : "ascending";
    });
    this.table.ariaRowCount = rows.length + 1;
    [this.nothing.hidden, this.table.hidden, this.more.hidden] = [rows.length > 0, rows.length === 0, rows.length <= limit];
    this.more.textContent = `Show more of the ${number(rows.length)} rows`;
    this.#draw((column < 0 ? rows : sorted(rows, this.columns[column].sort, isDescending ? -1 : 1)).slice(0, limit));
  }

  /** Puts the elements into the order of the rows, which is also that of the Tab key. */
  #draw(rows) {
    const focused = document.activeElement;
    const drawn = new Map(rows.map(({ key }) => [key, this.#drawn.get(key) ?? h("div", { class: "list-row", role: "row" })]));
    for (const [key, element] of this.#drawn) if (!drawn.has(key)) element.remove();
    this.#drawn = drawn;
    rows.forEach((row, at) => {
      const element = drawn.get(row.key);
      element.ariaRowIndex = at + 2;
      if (this.body.children[at] !== element) this.body.insertBefore(element, this.body.children[at] ?? null);
      if (element.contains(focused)) focused.focus({ preventScroll: true });
      redraw(element, this.columns.map((column) => h("div", { role: "cell", class: column.class, dataset: { label: column.label } }, column.cell(row))));
    });
  }
}

function sorted(rows, keyOf, direction) {
  return rows.map((row) => [keyOf(row), row]).sort(([a], [b]) => direction * (a < b ? -1 : a > b ? 1 : 0)).map(([, row]) => row);
}

/** A key that sorts addresses and ports by family and number, and any other text after them. */
export function byValue(value) {
  return value ? `${value.family}${value.number.toString(16).padStart(32, "0")}` : "~";
}
