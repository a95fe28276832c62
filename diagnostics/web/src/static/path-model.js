// @ts-check
// Turns a Service's endpoints and findings into the steps of a request's path. It has no elements and sends no requests.

/**
 * @typedef {"ready" | "serving" | "terminating" | "unready"} Condition
 * @typedef {Record<Condition, number>} Counts
 * @typedef {"balancer" | "nodePorts" | "clusterIP" | "service" | "slices" | "pods"} Step
 * @typedef {{ severity: string, message: string, code?: string, fix?: string }} Finding
 *
 * @typedef {object} Endpoint
 * @property {string} address
 * @property {Condition} condition
 * @property {string} [target] The pod's namespace and name.
 * @property {string} [node]
 * @property {string} [zone]
 * @property {string[]} [zones] The zones whose clients it serves, according to its hints.
 * @property {string[]} [nodes] The same for nodes.
 *
 * @typedef {object} Slice
 * @property {string} name
 * @property {string} family
 * @property {string} [manager]
 * @property {number} limit The most endpoints that it can hold.
 * @property {{ name?: string, port?: number, protocol?: string }[]} ports
 * @property {Endpoint[]} endpoints
 *
 * @typedef {object} Service A row of the store.
 * @property {string} ns
 * @property {string} name
 * @property {string} type
 * @property {string[]} [ips]
 * @property {{ name?: string, protocol: string, port: number, target?: number | string, node?: number }[]} [ports]
 * @property {Record<string, string>} [selector]
 * @property {string} [externalName]
 * @property {string[]} [externalIps]
 * @property {string[]} [ingress]
 * @property {string} [assignment]
 * @property {string} [announcement]
 * @property {boolean} [announced]
 * @property {number} [health]
 * @property {string} [internal]
 * @property {string} [external]
 * @property {string} [distribution]
 * @property {string} [affinity]
 * @property {boolean} [notReadyToo]
 *
 * @typedef {{ name: string, pods: Endpoint[], counts: Counts, announces: boolean }} NodeGroup
 * @typedef {{ name: string, nodes: NodeGroup[], counts: Counts, hints: string[] }} ZoneGroup
 * @typedef {{ key: string, slices: Slice[], counts: Counts, zones: Map<string, Counts> }} SliceGroup
 */

/** From best to worst. @type {Condition[]} */
export const CONDITION_ORDER = ["ready", "serving", "terminating", "unready"];
/** A Service with more slices than this shows one group for each IP family. */
const MAX_SLICES = 4;

/** The step at which each finding breaks the path. The others are about the Service itself. @type {[Step, string[]][]} */
const FINDING_STEPS = [
  ["balancer", ["AddressDisputed", "AddressNotAnnounced", "AddressNotAssigned", "LoadBalancerPending"]],
  ["nodePorts", ["NoNodePort", "NodePortOfAnother", "PortExcluded"]],
  ["clusterIP", ["AddressOfAnother", "NoClusterIP", "OutOfRange"]],
  ["slices", ["EndpointPortMismatch", "EndpointsDiffer", "HintsWithheld", "NamedPortMissing", "NoEndpoints"]],
  ["slices", ["NoEndpointsOfFamily", "NoPods", "OverCapacity", "SliceLabeledHeadless", "SlicesDiffer"]],
  ["slices", ["LeftoverEndpoints"]],
  ["pods", ["AllEndpointsUnhealthy", "EndpointUnhealthy", "ListensOnLoopback", "LocalPolicyDrops", "MixedBackends"]],
  ["pods", ["EndpointsKept", "EndpointsOnSilentNode", "NetworkPolicyBlocks", "NoReadyEndpoint"]],
  ["pods", ["NodeNotReady", "NodeUnknown", "NotListening", "PodsNotReady", "PodsRestarting"]],
  ["pods", ["ProbePortMissing", "ProbePortNotDeclared", "ProtocolMismatch", "TargetPortNotDeclared", "WaitsForItself"]],
];

/** The findings that describe the endpoints of one moment, so that any change of the slices can make them wrong. */
const MOMENTARY_FINDINGS = [
  ["AllEndpointsUnhealthy", "EndpointUnhealthy", "EndpointsDiffer", "HintsWithheld", "LocalPolicyDrops"],
  ["NoEndpoints", "NoEndpointsOfFamily", "NoPods", "NoReadyEndpoint", "PodsNotReady", "SlicesDiffer"],
].flat();

/**
 * The findings to draw. The check lags behind the slices, and the picture must not contradict itself.
 * @param {Finding[]} findings
 * @param {boolean} areCurrent Whether the check has seen the slices that are drawn.
 */
export function drawnFindings(findings, areCurrent) {
  return findings.filter((finding) => areCurrent || !MOMENTARY_FINDINGS.includes(finding.code ?? ""));
}

/** @param {Finding} finding @returns {Step} */
export function stepOf(finding) {
  return FINDING_STEPS.find(([, codes]) => codes.includes(finding.code ?? ""))?.[0] ?? "service";
}

/** @param {Endpoint[]} endpoints @returns {Counts} */
export function countsOf(endpoints) {
  const counts = { ready: 0, serving: 0, terminating: 0, unready: 0 };
  for (const endpoint of endpoints) counts[endpoint.condition] += 1;
  return counts;
}

/** @param {Counts} counts */
export function total(counts) {
  return counts.ready + counts.serving + counts.terminating + counts.unready;
}

/** The worst condition that occurs, if there are any endpoints. @param {Counts} counts */
export function worst(counts) {
  return CONDITION_ORDER.findLast((condition) => counts[condition] > 0);
}

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 * @returns {Map<string, T[]>}
 */
function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

const collator = new Intl.Collator("en", { numeric: true });

/** @param {{ name: string }} a @param {{ name: string }} b */
function byName(a, b) {
  return collator.compare(a.name, b.name);
}

/** A pod's identity. It has an endpoint for each IP family and set of ports. @param {Endpoint} endpoint */
export function podKey(endpoint) {
  return endpoint.target ?? endpoint.address;
}

/**
 * The node that announces each address. The Announced condition has no field for it, but names it before the address.
 * @param {Service} service
 * @param {(name: string) => boolean} isNode
 */
export function announcingNodes(service, isNode) {
  /** @type {Map<string, string>} */
  const nodes = new Map();
  let node = "";
  for (const word of service.announced ? (service.announcement ?? "").split(/[\s,;]+/) : []) {
    if (isNode(word)) node = word;
    else if (node && service.ingress?.includes(word) && !nodes.has(word)) nodes.set(word, node);
  }
  return nodes;
}

/**
 * The pods by zone and node. An announcing node is included even if it has none.
 * @param {Slice[]} slices
 * @param {Map<string, string>} announcers The zones of the announcing nodes, by node name.
 * @returns {ZoneGroup[]}
 */
export function zoneGroups(slices, announcers) {
  /** @type {Map<string, Endpoint>} */
  const pods = new Map();
  for (const endpoint of slices.flatMap((slice) => slice.endpoints)) {
    const known = pods.get(podKey(endpoint));
    // While a pod moves between slices, it gets traffic if either of its endpoints is ready.
    if (!known || (endpoint.condition === "ready" && known.condition !== "ready")) pods.set(podKey(endpoint), endpoint);
  }
  const sorted = [...pods.values()].sort((a, b) => (podKey(a) < podKey(b) ? -1 : 1));
  const zones = groupBy(sorted, (pod) => pod.zone ?? "");
  for (const zone of announcers.values()) zones.set(zone, zones.get(zone) ?? []);
  const groups = [...zones].map(([name, inZone]) => {
    const byNode = groupBy(inZone, (pod) => pod.node ?? "");
    for (const [node, zone] of announcers) {
      if (zone === name) byNode.set(node, byNode.get(node) ?? []);
    }
    const nodes = [...byNode].map(([node, onNode]) => {
      return { name: node, pods: onNode, counts: countsOf(onNode), announces: announcers.has(node) };
    });
    const hints = [...new Set(inZone.flatMap((pod) => pod.zones ?? []))].sort();
    return { name, nodes: nodes.sort(byName), counts: countsOf(inZone), hints };
  });
  return groups.sort(byName);
}

/** @param {Slice[]} slices @returns {SliceGroup[]} */
export function sliceGroups(slices) {
  const groups = groupBy(slices, (slice) => (slices.length > MAX_SLICES ? slice.family : slice.name));
  return [...groups].map(([key, members]) => {
    const endpoints = members.flatMap((slice) => slice.endpoints);
    const byZone = groupBy(endpoints, (endpoint) => endpoint.zone ?? "");
    const zones = new Map([...byZone].map(([zone, inZone]) => [zone, countsOf(inZone)]));
    return { key, slices: members, counts: countsOf(endpoints), zones };
  });
}

/**
 * At most `limit` of the items, in their order. Those with the worst endpoints are the last to be left out.
 * @template {{ counts: Counts }} T
 * @param {T[]} items
 * @param {number} limit
 */
export function mostUrgent(items, limit) {
  /** @param {T} item */
  const urgency = (item) => CONDITION_ORDER.indexOf(worst(item.counts) ?? "unready");
  const kept = new Set([...items].sort((a, b) => urgency(b) - urgency(a)).slice(0, limit));
  return items.filter((item) => kept.has(item));
}
