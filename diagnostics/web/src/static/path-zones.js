// @ts-check
// The last step of a request's path: the pods, by zone and node. The more there are, the smaller each is drawn.

import { count, h, number } from "./dom.js";
import { mostUrgent, podKey, total, worst } from "./path-model.js";
import { conditionBar, icon, readyText } from "./path-steps.js";
import { CONDITIONS } from "./services.js";

/** @import { Endpoint, NodeGroup, ZoneGroup } from "./path-model.js" */
/** @typedef {{ openPod: (pod: Endpoint) => void, openNode: (name: string) => void }} Actions */

/** Up to this many pods in a Service are drawn with their names. */
const MAX_NAMED_PODS = 18;
/** A zone with more nodes than this, or with a fuller node, draws a tile for each node instead of its pods. */
const MAX_NODE_ROWS = 6;
const MAX_PODS_IN_ROW = 48;
const MAX_NODE_TILES = 150;

const LABELS = Object.fromEntries(CONDITIONS.map(({ name, label }) => [name, label]));

/** @param {Endpoint} pod @param {boolean} isNamed @param {Actions} actions */
function podButton(pod, isNamed, actions) {
  const name = pod.target?.split("/").at(-1);
  const hints = [...(pod.zones ?? []), ...(pod.nodes ?? [])].join(", ");
  const label = [name, pod.address, LABELS[pod.condition], hints && `for clients in ${hints}`]
    .filter(Boolean)
    .join(", ");
  const properties = {
    type: "button",
    class: isNamed ? `pod ${pod.condition}` : `pod-dot condition-${pod.condition}`,
    title: label,
    "aria-label": label,
    dataset: { key: `pod ${podKey(pod)}` },
    onclick: () => actions.openPod(pod),
  };
  if (!isNamed) return h("button", properties);
  // Three characters of a ReplicaSet's hash are enough to follow a rollout.
  const shown = (name ?? pod.address).replace(/(-\w{3})\w{5,7}(-\w{5})$/, "$1…$2");
  const detail = pod.condition === "ready" ? name && pod.address : LABELS[pod.condition];
  return h(
    "button",
    properties,
    h("span", { class: `dot condition-${pod.condition}` }),
    h("span", { class: "pod-name" }, shown),
    detail && h("span", { class: "pod-detail" }, detail),
  );
}

/** @param {NodeGroup} node @param {Actions} actions */
function nodeProperties(node, actions) {
  const label = `${node.name || "No node"}: ${readyText(node.counts)}`;
  const dataset = { key: `node ${node.name}` };
  return { type: "button", title: label, "aria-label": label, dataset, onclick: () => actions.openNode(node.name) };
}

/** @param {NodeGroup} node @param {boolean} isNamed @param {Actions} actions */
function nodeRow(node, isNamed, actions) {
  const pods =
    node.pods.length > MAX_PODS_IN_ROW
      ? h("span", { class: "step-counts" }, conditionBar(node.counts), readyText(node.counts))
      : node.pods.map((pod) => podButton(pod, isNamed, actions));
  const name = h(
    "div",
    { class: "node-name" },
    h("button", { ...nodeProperties(node, actions), class: "link" }, node.name),
    node.announces && h("span", { class: "announcer" }, "announces"),
    node.pods.some((pod) => pod.nodes?.length) && h("span", { class: "step-note" }, "serves its own clients"),
  );
  return h(
    "li",
    { class: node.announces ? "node announcing" : "node" },
    node.name !== "" && name,
    h(
      "div",
      { class: isNamed ? "pods named" : "pods" },
      node.pods.length > 0 ? pods : h("span", { class: "step-note" }, "no pods"),
    ),
  );
}

/** @param {NodeGroup[]} nodes @param {Actions} actions */
function nodeTiles(nodes, actions) {
  const shown = mostUrgent(nodes, MAX_NODE_TILES);
  const tiles = shown.map((node) => {
    const tile = h("button", { ...nodeProperties(node, actions), class: `tile condition-${worst(node.counts)}` });
    // The green part is the share of ready pods, but one bad pod among hundreds must remain visible.
    const share = node.counts.ready / total(node.counts);
    tile.style.setProperty("--ready-share", `${share === 1 ? 100 : Math.min(60, 100 * share)}%`);
    return tile;
  });
  const rest = nodes.length - shown.length;
  const text = `${count(nodes.length, "node")}, one square each${rest > 0 ? `; ${number(rest)} are not drawn` : ""}`;
  return h("li", { class: "node-tiles" }, h("div", { class: "tiles" }, tiles), h("p", { class: "step-note" }, text));
}

/** Moves the focus among a zone's buttons, which together are one stop for the Tab key. @param {KeyboardEvent} event */
function moveFocus(event) {
  const buttons = [.../** @type {HTMLElement} */ (event.currentTarget).querySelectorAll("button")];
  const at = buttons.indexOf(/** @type {HTMLButtonElement} */ (event.target));
  /** @type {Record<string, number>} */
  const targets = {
    ArrowLeft: at - 1,
    ArrowUp: at - 1,
    ArrowRight: at + 1,
    ArrowDown: at + 1,
    Home: 0,
    End: buttons.length - 1,
  };
  if (!(event.key in targets) || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  buttons[targets[event.key]]?.focus();
}

/** Makes `current` the button of a zone that the Tab key stops at. @param {HTMLElement} zone @param {unknown} current */
function setTabStop(zone, current) {
  for (const button of zone.querySelectorAll("button")) button.tabIndex = button === current ? 0 : -1;
}

/**
 * @param {ZoneGroup} zone
 * @param {number} podsInService
 * @param {Actions} actions
 * @returns {HTMLElement}
 */
export function zoneCard(zone, podsInService, actions) {
  const isCrowded = zone.nodes.length > MAX_NODE_ROWS && podsInService > MAX_NAMED_PODS;
  const rows = isCrowded ? zone.nodes.filter((node) => node.announces) : zone.nodes;
  const tiled = isCrowded ? zone.nodes.filter((node) => !node.announces) : [];
  const title = zone.name || "No zone";
  const isLocal = zone.hints.length === 1 && zone.hints[0] === zone.name;
  const hints = `hints: ${isLocal ? "clients in this zone" : `clients in ${zone.hints.join(", ")}`}`;
  const card = h(
    "div",
    { class: "step zone-card", role: "group", "aria-label": title, dataset: { step: "pods" }, onkeydown: moveFocus },
    h(
      "div",
      { class: "zone-head" },
      h("h4", { class: "step-title" }, icon("pods"), title),
      zone.hints.length > 0 && h("span", { class: "tag hint" }, hints),
      h("span", { class: "step-counts" }, conditionBar(zone.counts), readyText(zone.counts)),
    ),
    h(
      "ul",
      null,
      rows.map((node) => nodeRow(node, podsInService <= MAX_NAMED_PODS, actions)),
      tiled.length > 0 && nodeTiles(tiled, actions),
    ),
  );
  card.addEventListener("focusin", (/** @type {FocusEvent} */ event) => setTabStop(card, event.target));
  setTabStop(card, card.querySelector("button"));
  return card;
}
