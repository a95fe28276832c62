// @ts-check
// Draws a timeline that the server has computed. It decides only where things go on the screen.

import { age, count, h, number } from "./dom.js";
import { calendar, clock, describeTime, preciseClock } from "./lines.js";

/**
 * @typedef {{ start: number, end: number }} Period
 * @typedef {"ready" | "notReady" | "terminating" | "kept" | "unknown"} State
 * @typedef {{ at: number, kind: keyof typeof KINDS, summary: string, lines: number[] }} Change
 * @typedef {{ family?: string, spans: (Period & { value: { ready: number, total: number, kept: boolean } | null })[] }} ReadyCount
 * @typedef {{ name: string, node?: string, reason?: string, reasonPeriod?: Period, reasonIsCurrent?: boolean, startingUntil?: number, spans: (Period & { value: State })[] }} Row
 * @typedef {Period & { description: string, ending: string, isRoutine: boolean }} Outage
 * @typedef {Period & { ready: ReadyCount[], rows: Row[], changes: Change[], outages: Outage[], kept: Outage[] }} Timeline
 * @typedef {{ at: number, lane: string, changes: Change[], lines: number[] }} Mark Changes that share a place.
 */

const STATES = {
  ready: "ready",
  starting: "starting",
  notReady: "not ready",
  terminating: "terminating",
  kept: "kept, may be dead",
  unknown: "unknown",
};
/** The kinds of change, from the most ordinary. A mark has the symbol of the least ordinary kind in it. */
const KINDS = {
  endpoints: { symbol: "●", label: "endpoints changed" },
  service: { symbol: "■", label: "Service changed" },
  allocation: { symbol: "◆", label: "allocation" },
  warning: { symbol: "▲", label: "warning" },
  refusal: { symbol: "✕", label: "rejected" },
};
const MARK_PIXELS = 16;
const TICK_PIXELS = 80;
const DIGIT_PIXELS = 8;
const TICK_SECONDS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200];
const DAY = 86_400_000;

export function legend() {
  const states = Object.entries(STATES).map(([state, label]) => [h("span", { class: `span ${state}` }), label]);
  const kinds = Object.entries(KINDS).map(([kind, { symbol, label }]) => [h("span", { class: kind }, symbol), label]);
  const items = [...states, "blank: not in the log", ...kinds].map((item) => h("li", null, item));
  return h("ul", { class: "legend" }, items);
}

/** Draws a timeline on tracks that are `width` pixels wide. */
export class Chart {
  /** @param {Timeline} timeline @param {number} width */
  constructor(timeline, width) {
    this.timeline = timeline;
    this.width = width;
    this.length = Math.max(1, timeline.end - timeline.start);
    this.marks = this.#marks();
  }

  /** @param {Mark | undefined} selected @param {(mark: Mark) => void} select */
  draw(selected, select) {
    const { ready, rows, outages } = this.timeline;
    const markLanes = ["Service", "EndpointSlices"].map((name) => {
      const marks = this.marks.filter((mark) => mark.lane === name);
      const buttons = marks.map((mark) => this.#markButton(mark, selected, select));
      return lane("marks", name, buttons);
    });
    const ticks = this.#ticks();
    const faults = outages.filter(
      ({ start, end, isRoutine }) => !isRoutine && start <= this.timeline.end && end >= this.timeline.start,
    );
    const overlay = [
      ticks.map(({ at }) => this.#place(h("span", { class: "grid-line" }), at)),
      faults.map(({ start, end }) => this.#place(h("span", { class: "outage-band" }), start, end)),
      selected && this.#place(h("span", { class: "cursor" }), selected.at),
    ];
    const labels = ticks.map(({ at, text }) => this.#place(h("span", { class: "tick" }, text), at));
    return [
      h("div", { class: "overlay" }, overlay),
      lane("axis", "Time (UTC)", labels),
      markLanes,
      ready.map((family) => this.#countLane(family)),
      rows.map((row) => this.#endpointLane(row)),
    ];
  }

  /** The mark that is nearest to a share of the track's width. @param {number} share */
  markNear(share) {
    const at = this.timeline.start + share * this.length;
    return this.marks.toSorted((a, b) => Math.abs(a.at - at) - Math.abs(b.at - at))[0];
  }

  /** @param {number} milliseconds */
  #pixels(milliseconds) {
    return (milliseconds / this.length) * this.width;
  }

  /** Positions an element. The style sheet gives the shortest period a visible width. */
  #place(/** @type {HTMLElement} */ element, /** @type {number} */ start, end = start) {
    /** @param {number} at */
    const percent = (at) => 100 * Math.min(1, Math.max(0, (at - this.timeline.start) / this.length));
    element.style.left = `${percent(start)}%`;
    if (end > start) element.style.width = `${percent(end) - percent(start)}%`;
    return element;
  }

  /** Merges the changes whose marks would overlap. */
  #marks() {
    /** @type {Mark[]} */
    const marks = [];
    for (const change of this.timeline.changes) {
      const lane = change.kind === "endpoints" ? "EndpointSlices" : "Service";
      let mark = marks.findLast((other) => other.lane === lane);
      if (!mark || this.#pixels(change.at - mark.at) >= MARK_PIXELS) {
        mark = { at: change.at, lane, changes: [], lines: [] };
        marks.push(mark);
      }
      mark.changes.push(change);
      mark.lines.push(...change.lines);
    }
    return marks;
  }

  /** @param {Mark} mark @param {Mark | undefined} selected @param {(mark: Mark) => void} select */
  #markButton(mark, selected, select) {
    const order = Object.keys(KINDS);
    const [{ kind, summary }] = mark.changes.toSorted((a, b) => order.indexOf(b.kind) - order.indexOf(a.kind));
    const others = mark.changes.length > 1 ? `, and ${count(mark.changes.length - 1, "more change")}` : "";
    const label = `${preciseClock.format(mark.at)} ${summary}${others}`;
    const properties = {
      type: "button",
      class: `mark ${kind}`,
      title: label,
      "aria-label": label,
      "aria-pressed": String(mark === selected),
      // All marks together are one stop for the Tab key.
      tabindex: mark === (selected ?? this.marks.at(-1)) ? "0" : "-1",
      dataset: { key: "mark" },
      onclick: () => select(mark),
    };
    return this.#place(h("button", properties, KINDS[kind].symbol), mark.at);
  }

  /** Round times, as many as fit. */
  #ticks() {
    const { start, end } = this.timeline;
    const shortest = (this.length * TICK_PIXELS) / this.width;
    const seconds = TICK_SECONDS.find((step) => step * 1000 >= shortest);
    const step = seconds ? seconds * 1000 : Math.ceil(shortest / DAY) * DAY;
    const ticks = [];
    for (let at = Math.ceil(start / step) * step; at <= end; at += step) {
      ticks.push({ at, text: (at % DAY === 0 ? calendar : clock).format(at) });
    }
    return ticks.length > 0 ? ticks : [{ at: start, text: clock.format(start) }];
  }

  /** @param {Period} period @param {string} classes @param {string} description @param {string} [text] */
  #span({ start, end }, classes, description, text = "") {
    const title = `${description}, ${preciseClock.format(start)} to ${preciseClock.format(end)} UTC`;
    const fits = this.#pixels(end - start) >= (text.length + 0.5) * DIGIT_PIXELS;
    const content = text && fits && h("span", null, text);
    return this.#place(h("span", { class: `span ${classes}`, title }, content), start, end);
  }

  /** @param {ReadyCount} family */
  #countLane({ family, spans }) {
    const highest = Math.max(1, ...spans.map(({ value }) => value?.ready ?? 0));
    // Spans that differ only in their total are one step.
    /** @type {ReadyCount["spans"]} */
    const steps = [];
    for (const span of spans) {
      const last = steps.at(-1);
      const isSame = last?.value?.ready === span.value?.ready && last?.value?.kept === span.value?.kept;
      if (last?.end === span.start && isSame) last.end = span.end;
      else steps.push({ ...span });
    }
    const bars = steps.map((span) => {
      if (!span.value) return this.#span(span, "unknown", "unknown", "?");
      const { ready, kept } = span.value;
      if (kept) return this.#span(span, "kept", STATES.kept, "kept");
      const outage = this.timeline.outages.find(({ start, end }) => start <= span.start && span.end <= end);
      if (ready === 0 && outage?.isRoutine) return this.#span(span, "starting", STATES.starting, "0");
      const bar = this.#span(span, ready > 0 ? "level" : "zero", `${number(ready)} ready`, number(ready));
      bar.style.setProperty("--level", String(ready / highest));
      return bar;
    });
    return lane("count", family ? `Ready, ${family}` : "Ready", bars);
  }

  /** @param {Row} row */
  #endpointLane({ name, node, reason, reasonPeriod, reasonIsCurrent, startingUntil, spans }) {
    const states = spans.map(({ value, end }) =>
      value === "notReady" && end <= (startingUntil ?? 0) ? "starting" : value,
    );
    const bars = spans.map((span, index) => this.#span(span, states[index], STATES[states[index]]));
    const fault = reason && `${reason}${reasonPeriod ? describeWhen(reasonPeriod, reasonIsCurrent) : ""}`;
    const title = [name, node && `on ${node}`, fault && `(${fault})`].filter(Boolean).join(" ");
    const note = fault && h("small", { class: reasonIsCurrent ? "problem" : "muted" }, fault);
    const label = [h("span", { title }, name), note];
    const element = lane("endpoint", label, bars);
    element.role = "img";
    element.ariaLabel = `${title}: ${states.map((state) => STATES[state]).join(", then ")}`;
    return element;
  }
}

/** Says when a pod's reason applied. @param {Period} period @param {boolean} [isCurrent] */
function describeWhen({ start, end }, isCurrent) {
  if (isCurrent) return `, since ${describeTime(start)}`;
  const length = end - start < 10_000 ? `${((end - start) / 1000).toFixed(1)}s` : age(start, end);
  return `, at ${describeTime(start)} for ${length}`;
}

/** @param {string} kind @param {unknown} label @param {unknown} content @returns {HTMLElement} */
function lane(kind, label, content) {
  const name = h("div", { class: "lane-name" }, label);
  return h("div", { class: `lane ${kind}` }, name, h("div", { class: "track" }, content));
}
