// @ts-check
// The picture of a request's path through a Service: four columns of cards, and the lines between them.

import { count, h, s, set } from "./dom.js";
import { findingTag, prose } from "./explained.js";
import { announcingNodes, mostUrgent, sliceGroups, stepOf, total, zoneGroups } from "./path-model.js";
import { emptyCard, entryCards, faults, serviceCard, sliceCard, stateOf } from "./path-steps.js";
import { zoneCard } from "./path-zones.js";
import { CONDITIONS } from "./services.js";

/** @import { Counts, Finding, Service, Slice, Step } from "./path-model.js" */
/** @import { Actions } from "./path-zones.js" */
/** @typedef {{ from: HTMLElement, to: HTMLElement, state: "open" | "idle" | "cut" }} Edge */

const MAX_ZONES = 8;

/** @param {string} title @param {HTMLElement[]} cards @param {unknown} [footnote] */
function column(title, cards, footnote) {
  return h("li", { class: "stage" }, h("h3", null, title), h("div", { class: "stage-cards" }, cards, footnote));
}

/** @param {HTMLElement} card */
function isBroken(card) {
  return card.classList.contains("broken");
}

/** @param {Counts} counts */
function getsTraffic(counts) {
  return counts.ready + counts.serving > 0;
}

export class RequestPath {
  /** @type {Edge[]} */
  #edges = [];
  /** The keys of the pods that were drawn last, or null before the first drawing. @type {Set<string> | null} */
  #pods = null;

  /** @param {Actions} actions */
  constructor(actions) {
    this.actions = actions;
    /** @type {SVGElement} */
    this.lines = s("svg", { class: "path-lines", "aria-hidden": "true" });
    /** @type {HTMLElement} */
    this.stages = h("ol", { class: "stages" });
    this.fixes = h("ul", { class: "fixes", "aria-label": "Fixes" });
    const legend = CONDITIONS.map(({ name, label }) =>
      h("li", null, h("span", { class: `dot condition-${name}` }), label),
    );
    this.element = h(
      "section",
      { class: "card request-path", "aria-label": "Path of a request" },
      h("div", { class: "head" }, h("h2", null, "Path of a request"), h("ul", { class: "legend" }, legend)),
      h("div", { class: "path-canvas" }, this.lines, this.stages),
      this.fixes,
    );
    this.observer = new ResizeObserver(() => this.#drawEdges());
    this.observer.observe(this.stages);
  }

  destroy() {
    this.observer.disconnect();
  }

  /**
   * @param {Service} service
   * @param {Slice[]} slices
   * @param {Finding[]} findings
   * @param {Map<string, { zone?: string }>} nodes
   */
  show(service, slices, findings, nodes) {
    /** @param {Step} step */
    const findingsAt = (step) => findings.filter((finding) => stepOf(finding) === step);
    const announcers = announcingNodes(service, (name) => nodes.has(name));
    const entries = entryCards(service, announcers, findingsAt);
    const own = serviceCard(service, findingsAt("service"));
    this.#edges = entries.map((from) => ({ from, to: own, state: isBroken(from) ? "cut" : "open" }));
    const columns = [column("Clients connect to", entries), column("Service", [own])];
    if (service.type !== "ExternalName") {
      const zones = new Map([...announcers.values()].map((name) => [name, nodes.get(name)?.zone ?? ""]));
      columns.push(...this.#backendColumns(service, own, slices, zones, findingsAt));
    }
    this.#replace(columns);
    const fixable = findings.filter((finding) => finding.fix);
    set(
      this.fixes,
      fixable.map((finding) =>
        h("li", null, findingTag(finding), h("p", null, h("strong", null, "Fix: "), prose(finding.fix))),
      ),
    );
    this.#drawEdges();
  }

  /**
   * The columns of slices and pods. Adds the edges that lead to them.
   * @param {Service} service
   * @param {HTMLElement} own The Service's card.
   * @param {Slice[]} slices
   * @param {Map<string, string>} announcers The zones of the announcing nodes.
   * @param {(step: Step) => Finding[]} findingsAt
   */
  #backendColumns(service, own, slices, announcers, findingsAt) {
    const groups = sliceGroups(slices);
    const sliceCards = groups.map((group) => sliceCard(service.ns, group));
    const ofSlices = findingsAt("slices");
    if (sliceCards.length === 0) sliceCards.push(emptyCard("slices", "No EndpointSlices", []));
    sliceCards[0].append(...faults(ofSlices));
    sliceCards[0].className += ` ${stateOf(ofSlices)}`;
    for (const to of sliceCards)
      this.#edges.push({ from: own, to, state: isBroken(own) || isBroken(to) ? "cut" : "open" });

    const zones = zoneGroups(slices, announcers);
    const pods = zones.reduce((sum, zone) => sum + total(zone.counts), 0);
    const shown = mostUrgent(zones, MAX_ZONES);
    const zoneCards = shown.map((zone) => zoneCard(zone, pods, this.actions));
    const ofPods = findingsAt("pods");
    groups.forEach((group, index) => {
      const from = sliceCards[index];
      shown.forEach((zone, at) => {
        const counts = group.zones.get(zone.name);
        if (!counts) return;
        const state = getsTraffic(counts) && !isBroken(own) && !isBroken(from) ? "open" : "idle";
        this.#edges.push({ from, to: zoneCards[at], state: stateOf(ofPods) === "broken" ? "cut" : state });
      });
    });
    if (pods === 0) {
      zoneCards.unshift(emptyCard("pods", "No endpoints", ofPods));
      this.#edges.push({ from: sliceCards[0], to: zoneCards[0], state: "idle" });
    } else if (ofPods.length > 0) {
      zoneCards.unshift(emptyCard("pods", "", ofPods));
    }
    const rest = zones.length - shown.length;
    const footnote = rest > 0 && h("p", { class: "step-note" }, `${count(rest, "more zone")} in the table below`);
    return [column("EndpointSlices", sliceCards), column(service.selector ? "Pods" : "Backends", zoneCards, footnote)];
  }

  /** Replaces the columns, keeps the focus on the same object, and marks new pods. @param {HTMLElement[]} columns */
  #replace(columns) {
    const active = document.activeElement;
    const focused = active instanceof HTMLElement && this.stages.contains(active) ? active : null;
    const zone = focused?.closest(".zone-card")?.getAttribute("aria-label");
    set(this.stages, columns);
    const keyed = /** @type {HTMLElement[]} */ ([...this.stages.querySelectorAll("[data-key]")]);
    const pods = keyed.filter((element) => element.dataset.key?.startsWith("pod "));
    for (const pod of pods) pod.classList.toggle("new", this.#pods?.has(pod.dataset.key ?? "") === false);
    this.#pods = new Set(pods.map((pod) => pod.dataset.key ?? ""));
    if (!focused) return;
    const same = keyed.find((element) => element.dataset.key === focused.dataset.key);
    const near = keyed.find((element) => element.closest(".zone-card")?.getAttribute("aria-label") === zone);
    (same ?? near ?? keyed[0])?.focus({ preventScroll: true });
  }

  #drawEdges() {
    const origin = this.stages.getBoundingClientRect();
    const lines = this.#edges.map(({ from, to, state }) => {
      const start = from.getBoundingClientRect();
      const end = to.getBoundingClientRect();
      const x1 = start.right - origin.left;
      const y1 = start.top + start.height / 2 - origin.top;
      const x2 = end.left - origin.left;
      const y2 = end.top + end.height / 2 - origin.top;
      const middle = (x1 + x2) / 2;
      const cross = s(
        "g",
        { class: "edge-cross", transform: `translate(${middle} ${(y1 + y2) / 2})` },
        s("circle", { r: 9 }),
        s("path", { d: "M-3.5 -3.5 L3.5 3.5 M3.5 -3.5 L-3.5 3.5" }),
      );
      return s(
        "g",
        { class: `edge ${state}` },
        s("path", { class: "edge-line", d: `M${x1} ${y1} C${middle} ${y1} ${middle - 6} ${y2} ${x2 - 7} ${y2}` }),
        s("circle", { class: "edge-end", cx: x1, cy: y1, r: 3.5 }),
        s("path", { class: "edge-end", d: `M${x2 - 8} ${y2 - 5} l8 5 l-8 5 z` }),
        state === "cut" && cross,
      );
    });
    set(this.lines, lines);
  }
}
