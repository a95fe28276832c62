// @ts-check
// The history of a Service: its timeline, its outages, and the log lines of the selected change.

import { count, h, set } from "./dom.js";
import { clock, lineItem } from "./lines.js";
import { fetchJson, store } from "./store.js";
import { Chart, legend } from "./timeline-chart.js";

/** @import { Line } from "./lines.js" */
/** @import { Mark, Outage, Timeline } from "./timeline-chart.js" */
/** @typedef {{ timeline?: Timeline, isZoomed: boolean, recent: Line[], droppedBefore?: number, leader?: string, now: number }} History */

const MAX_LINES = 50;
const LATEST = { latest: "true" };
const ZOOM_FACTOR = 4;
/** The shortest period that can be zoomed to, and the limits of the pause between refreshes, in milliseconds. */
const MIN_WINDOW = 2000;
const MIN_REFRESH = 5000;
const MAX_REFRESH = 60000;

/** @param {string} text @param {() => void} onclick @returns {HTMLButtonElement} */
function button(text, onclick) {
  return h("button", { type: "button", onclick }, text);
}

/** Explains what this process cannot know. @param {History} history */
function limitsOf({ timeline, droppedBefore, leader }) {
  if (leader) return `This replica is on standby, so the history is unknown. Open the web UI of the leader, ${leader}.`;
  const sentences = [
    droppedBefore &&
      `The history before ${clock.format(droppedBefore)} UTC is unknown, because only recent lines are kept.`,
    !timeline && "This process has no log line about this Service, so its history is unknown.",
    timeline?.ready.length === 0 && "This process has no log line about the endpoints, so their history is unknown.",
    !timeline?.ready.length && "“logs --timeline” reads older logs, and those of other processes.",
  ];
  return sentences.filter(Boolean).join(" ") || "From the log of this process. Earlier history is unknown.";
}

export class TimelineCard {
  #path = "";
  /** @type {History | undefined} */
  #history;
  /** @type {Chart | undefined} */
  #chart;
  /** The period that the viewer has zoomed to. Without an end, it follows the present. @type {Record<string, string>} */
  #window = LATEST;
  /** The selected mark when it was selected, with its lines. @type {{ mark: Mark, lines: Line[] } | undefined} */
  #selection;
  #requests = 0;
  #timer = 0;

  constructor() {
    this.note = h("p", { class: "muted timeline-note" });
    this.zoomIn = button("Zoom in", () => this.#zoomIn());
    this.showLatest = button("Latest changes", () => this.#zoom(LATEST));
    this.showAll = button("Show all", () => this.#zoom({}));
    /** @type {HTMLElement} */
    this.lanes = h("div", { class: "lanes", role: "group", "aria-label": "Changes; the arrow keys select one" });
    this.lanes.addEventListener("keydown", (event) => this.#onKey(event));
    this.lanes.addEventListener("click", (event) => this.#onClick(event));
    this.picture = h("div", { hidden: true }, this.lanes, legend());
    this.outages = h("ul", { class: "outages", "aria-label": "Outages" });
    this.linesTitle = h("h3");
    this.deselect = button("Show the latest", () => this.#select(undefined));
    this.allLines = h("a", null, "All lines");
    this.lines = h("ol", { class: "log-lines" });
    const linesHead = h("div", { class: "head" }, this.linesTitle, h("div", null, this.deselect, this.allLines));
    this.log = h("div", { class: "timeline-log", hidden: true }, linesHead, this.lines);
    this.zoom = h("div", { hidden: true }, this.zoomIn, this.showLatest, this.showAll);
    const head = h("div", { class: "head" }, h("h2", null, "Timeline"), this.note, this.zoom);
    const parts = [head, this.picture, this.outages, this.log];
    /** @type {HTMLElement} */
    this.element = h("section", { class: "card timeline", "aria-label": "Timeline" }, parts);
    this.listeners = new AbortController();
    const { signal } = this.listeners;
    addEventListener("resize", () => this.#draw(), { signal });
    document.addEventListener("visibilitychange", () => this.load(), { signal });
  }

  destroy() {
    this.listeners.abort();
    clearTimeout(this.#timer);
  }

  /** @param {string} namespace @param {string} name */
  setService(namespace, name) {
    this.#path = `timeline/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}`;
    this.allLines.href = `#/reconciles?${new URLSearchParams({ search: `${namespace}/${name}` })}`;
  }

  /** Loads and draws the history. Without new lines, it reloads only when the present has moved visibly. */
  async load() {
    if (document.hidden || store.isStale || this.listeners.signal.aborted) return;
    this.#requests += 1;
    const request = this.#requests;
    const response = await fetchJson(`${this.#path}?${new URLSearchParams(this.#window)}`).catch((error) => error);
    if (request !== this.#requests || store.isStale) return;
    if (response instanceof Error) {
      this.note.textContent = `The timeline cannot be loaded: ${response.message}`;
      return;
    }
    this.#history = response;
    this.note.textContent = limitsOf(response);
    this.#draw();
    clearTimeout(this.#timer);
    if (!this.#chart || this.#window.end) return;
    const pause = Math.min(MAX_REFRESH, Math.max(MIN_REFRESH, this.#chart.length / 20));
    this.#timer = setTimeout(() => this.load(), pause);
  }

  /** The mark that holds the selected change now. Marks merge as the time axis grows. */
  #selectedMark() {
    const first = this.#selection?.mark.lines[0];
    return this.#chart?.marks.find((mark) => first !== undefined && mark.lines.includes(first));
  }

  #draw() {
    if (!this.#history) return;
    const { timeline, isZoomed, recent } = this.#history;
    const active = /** @type {HTMLElement | null} */ (document.activeElement);
    const focusedKey = this.element.contains(active) ? active?.dataset.key : undefined;
    this.picture.hidden = this.zoom.hidden = !timeline;
    // The tracks' width depends on the style sheet, so it is measured on an empty overlay.
    const probe = this.lanes.appendChild(h("div", { class: "overlay" }));
    this.#chart = timeline ? new Chart(timeline, Math.max(1, probe.clientWidth)) : undefined;
    const lanes = this.#chart?.draw(this.#selectedMark(), (mark) => this.#select(mark));
    set(this.lanes, lanes);
    const periods = [
      ...(timeline?.outages ?? []).map((outage) => ({ ...outage, kind: outage.isRoutine ? "routine" : "fault" })),
      ...(timeline?.kept ?? []).map((period) => ({ ...period, kind: "kept" })),
    ];
    const items = periods.toSorted((a, b) => b.start - a.start).map((period) => this.#outageItem(period));
    set(this.outages, items);
    this.showLatest.ariaDisabled = String(this.#window === LATEST);
    this.showAll.ariaDisabled = String(!isZoomed && !this.#window.start);
    this.#drawLines(recent);
    const keyed = /** @type {HTMLElement[]} */ ([...this.element.querySelectorAll("[data-key]")]);
    keyed.find((one) => one.dataset.key === focusedKey && one.tabIndex === 0)?.focus({ preventScroll: true });
  }

  /** @param {Line[]} recent */
  #drawLines(recent) {
    this.log.hidden = recent.length === 0;
    this.deselect.hidden = !this.#selection;
    if (!this.#selection) {
      this.linesTitle.textContent = "Latest log lines";
      set(this.lines, recent.toReversed().map(lineItem));
      return;
    }
    const { mark, lines } = this.#selection;
    this.linesTitle.textContent = `${count(mark.changes.length, "change")} at ${clock.format(mark.at)} UTC`;
    const omitted = mark.lines.length - lines.length;
    const note = omitted > 0 && h("li", { class: "muted" }, `${count(omitted, "line")} not shown`);
    set(this.lines, lines.map(lineItem), note);
  }

  /** @param {Outage & { kind: string }} outage */
  #outageItem({ start, end, ending, description, kind }) {
    const margin = Math.max(MIN_WINDOW, end - start) / 2;
    const text = `${clock.format(start)} ${ending === "ongoing" ? "UTC to now" : `to ${clock.format(end)} UTC`}`;
    const zoom = button(text, () => this.#zoomTo(start - margin, end + margin));
    Object.assign(zoom, { className: "link mono", title: "Zoom to this period" });
    zoom.dataset.key = `outage ${start}`;
    return h("li", { class: kind }, zoom, h("p", null, description));
  }

  /** @param {Mark | undefined} mark */
  async #select(mark) {
    const selection = mark && { mark, lines: [] };
    this.#selection = selection;
    if (selection) {
      const numbers = selection.mark.lines.slice(0, MAX_LINES);
      const query = `after=${Math.min(...numbers) - 1}&through=${Math.max(...numbers)}`;
      const lines = await fetchJson(`reconciles?${query}`).catch(() => []);
      selection.lines = lines.filter((/** @type {Line} */ line) => numbers.includes(line.n));
    }
    this.#draw();
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const marks = this.#chart?.marks ?? [];
    const selected = this.#selectedMark();
    const at = selected ? marks.indexOf(selected) : marks.length - 1;
    /** @type {Record<string, Mark | undefined>} */
    const targets = {
      ArrowLeft: marks[at - 1] ?? marks[0],
      ArrowRight: marks[at + 1] ?? marks.at(-1),
      Home: marks[0],
      End: marks.at(-1),
      Escape: undefined,
    };
    if (!(event.key in targets) || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    this.#select(targets[event.key]);
  }

  /** A click on a track selects the nearest change. @param {MouseEvent} event */
  #onClick({ target, clientX }) {
    if (!(target instanceof Element) || target.closest("button")) return;
    const track = target.closest(".track")?.getBoundingClientRect();
    if (!track) return;
    // With the focus on a mark, the arrow keys continue from the selected change.
    /** @type {HTMLElement | null} */ (this.lanes.querySelector(".mark[tabindex='0']"))?.focus({ preventScroll: true });
    this.#select(this.#chart?.markNear((clientX - track.left) / track.width));
  }

  /** Zooms towards the selected change, or else the last one. */
  #zoomIn() {
    if (!this.#chart) return;
    const { timeline, length } = this.#chart;
    const centre = this.#selectedMark()?.at ?? timeline.changes.at(-1)?.at ?? timeline.end;
    const half = Math.max(MIN_WINDOW, length / ZOOM_FACTOR) / 2;
    this.#zoomTo(centre - half, centre + half);
  }

  /** @param {number} start @param {number} end */
  #zoomTo(start, end) {
    const isPast = end < (this.#history?.now ?? 0);
    this.#zoom({ start: String(Math.floor(start)), ...(isPast && { end: String(Math.ceil(end)) }) });
  }

  /** @param {Record<string, string>} window */
  #zoom(window) {
    this.#window = window;
    this.load();
  }
}
