// Interprets the rows: addresses as numbers, ranges as spaces of cells, their holders and their problems. It neither draws nor fetches.

const parsed = new Map();
const MAX_PARSED = 200000;

/** An address as a number, or null if the text is not one. Results are cached, because the rows are read again after each change. */
export function parseAddress(text) {
  if (!parsed.has(text)) {
    if (parsed.size >= MAX_PARSED) parsed.clear();
    parsed.set(text, text.includes(":") ? parseV6(text) : parseV4(text));
  }
  return parsed.get(text);
}

function parseV4(text) {
  const parts = text.split(".");
  if (parts.length !== 4 || parts.some((part) => !/^\d{1,3}$/.test(part) || Number(part) > 255)) return null;
  return { family: 4, number: parts.reduce((sum, part) => sum * 256n + BigInt(part), 0n) };
}

function parseV6(text) {
  const halves = text.split("::");
  if (halves.length > 2) return null;
  const words = (half) => (half === "" ? [] : half.split(":"));
  const [head, tail] = [words(halves[0]), words(halves[1] ?? "")];
  const missing = 8 - head.length - tail.length;
  if (halves.length === 2 ? missing < 1 : missing !== 0) return null;
  const all = [...head, ...Array(halves.length === 2 ? missing : 0).fill("0"), ...tail];
  if (all.some((word) => !/^[0-9a-f]{1,4}$/i.test(word))) return null;
  return { family: 6, number: all.reduce((sum, word) => sum * 65536n + BigInt(`0x${word}`), 0n) };
}

/** Formats a number as an IP address, in the canonical form that Kubernetes uses. */
export function formatAddress(family, number) {
  if (family === 4) return [24n, 16n, 8n, 0n].map((shift) => (number >> shift) & 255n).join(".");
  const words = Array.from({ length: 8 }, (_, n) => Number((number >> BigInt(112 - 16 * n)) & 65535n));
  let best = { at: -1, length: 1 };
  for (let at = 0; at < 8; at += 1) {
    let length = 0;
    while (at + length < 8 && words[at + length] === 0) length += 1;
    if (length > best.length) best = { at, length };
    at += length;
  }
  const text = (part) => part.map((word) => word.toString(16)).join(":");
  if (best.at < 0) return text(words);
  return `${text(words.slice(0, best.at))}::${text(words.slice(best.at + best.length))}`;
}

/** Parses a CIDR into its family, its first address as a number, and its size. */
export function parseCidr(text) {
  const [address, length] = text.split("/");
  const parsed = parseAddress(address ?? "");
  if (!parsed || !/^\d+$/.test(length ?? "")) return null;
  const bits = (parsed.family === 4 ? 32 : 128) - Number(length);
  return bits < 0 ? null : { family: parsed.family, base: parsed.number, size: 1n << BigInt(bits) };
}

/** The key of an object among those of its kind. */
export const keyOf = {
  services: (row) => `${row.ns}/${row.name}`,
  endpointslices: (row) => `${row.ns}/${row.name}`,
  ipaddresses: (row) => row.ip,
  servicecidrs: (row) => row.name,
  nodeports: (row) => row.name,
  nodeportranges: (row) => row.name,
  servicepools: (row) => row.name,
  loadbalancerpools: (row) => row.name,
  ipaddresspools: (row) => `${row.ns}/${row.name}`,
  nodes: (row) => row.name,
};

/** The description of each problem that a value can have. */
export const PROBLEMS = {
  unowned: "leaked: allocated, but no Service uses it",
  unrecorded: "used by a Service without an allocation record",
  clash: "conflict: claimed by more than one Service",
  outside: "outside every range",
};

/** Sorts by value. It first compares the values as doubles, which is ten times as fast, and uses bigints only for ties. */
const byAt = (a, b) => a.near - b.near || (a.at < b.at ? -1 : a.at > b.at ? 1 : 0);

/** Joins the Services that claim each value with its allocation record. */
function holdings(claims, records, recorded) {
  const all = new Map();
  const of = (value) => {
    if (!all.has(value)) all.set(value, { value, owners: [], record: null, detail: "" });
    return all.get(value);
  };
  for (const { value, owner, detail } of claims) {
    const holding = of(value);
    const again = holding.owners.length > 0 && holding.owners.some((known) => known.ns === owner.ns && known.name === owner.name);
    if (!again) holding.owners.push(owner);
    holding.detail = detail ?? holding.detail;
  }
  for (const { value, owner, created } of records) {
    const holding = of(value);
    holding.record = owner;
    holding.created = created;
  }
  for (const holding of all.values()) holding.problem = problemOf(holding, recorded);
  return all;
}

function problemOf({ owners, record }, recorded) {
  if (owners.length > 1) return "clash";
  if (!recorded) return null;
  if (record === null) return "unrecorded";
  if (record.of) return null;
  if (owners.length === 0) return "unowned";
  return record.ns === owners[0].ns && record.name === owners[0].name ? null : "clash";
}

/** Load balancer addresses have no allocation records, and Services may share one. */
function balancerHoldings(services) {
  const claims = [...services.values()].flatMap(({ ns, name, ingress }) => (ingress ?? []).map((value) => ({ value, owner: { ns, name }, detail: "load balancer" })));
  return [...holdings(claims, [], false).values()].map((holding) => ({ ...holding, problem: null, isBalancer: true }));
}

/** The addresses and host names at which clients outside the cluster reach a Service. */
export function externalAddresses(service) {
  return [...(service.ingress ?? []), ...(service.externalIps ?? [])];
}

/** Returns the holder of each address, with the address's family and number, sorted by that number. */
export function addressHolders(rows, recorded) {
  const claims = [];
  for (const service of rows.services.values()) {
    for (const value of service.ips ?? []) if (value !== "None") claims.push({ value, owner: { ns: service.ns, name: service.name } });
  }
  const records = [...rows.ipaddresses.values()].map((row) => ({ value: row.ip, owner: row.holder, created: row.created }));
  const holders = [];
  for (const holding of [...holdings(claims, records, recorded).values(), ...balancerHoldings(rows.services)]) {
    const parsed = parseAddress(holding.value);
    if (parsed) holders.push(Object.assign(holding, { family: parsed.family, at: parsed.number, near: Number(parsed.number) }));
  }
  return holders.sort(byAt);
}

/** Returns the holder of each node port, sorted by port. Protocols that share a port form one entry. */
export function portHolders(rows, recorded) {
  const claims = [];
  for (const service of rows.services.values()) {
    const owner = { ns: service.ns, name: service.name };
    for (const port of service.ports ?? []) {
      if (port.node) claims.push({ value: port.node, owner, detail: `${port.protocol} ${port.name ?? port.port}` });
    }
    if (service.health) claims.push({ value: service.health, owner, detail: "health check" });
  }
  const records = [...rows.nodeports.values()].map((row) => ({ value: Number.parseInt(row.name, 10), owner: row.holder, created: row.created }));
  const holders = [...holdings(claims, records, recorded).values()];
  return holders.map((holding) => Object.assign(holding, { at: BigInt(holding.value), near: holding.value })).sort(byAt);
}

/** Returns the index of the first entry in sorted `holders` that is not below `number`. */
export function lowerBound(holders, number) {
  let [low, high] = [0, holders.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (holders[middle].at < number) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Returns a pool's values that are cooling down, as reservations for the Services that released them. */
function coolDowns(pool) {
  return (pool.coolingDown ?? []).map(({ value, service, since }) => {
    const [namespace, name] = (service ?? "").split("/");
    const until = new Date((since + (pool.spec.coolDownSeconds ?? 0)) * 1000).toJSON();
    return { [/^\d+$/.test(value) ? "nodePort" : "address"]: value, namespace, name, until, isCooling: true };
  });
}

/** Returns the pools' reserved and cooling values, sorted by offset. `valueOf` returns a reservation's offset in the range, or null. */
function reservations(pools, valueOf, size) {
  const kept = [];
  pools.forEach((pool, n) => {
    for (const one of [...(pool.spec.reservations ?? []), ...coolDowns(pool)]) {
      const at = valueOf(one);
      const over = one.until && Date.parse(one.until) <= Date.now();
      if (at === null || at < 0n || at >= size || over) continue;
      kept.push({ at, near: Number(at), pool: pool.name, n, ns: one.namespace, name: one.name, until: one.until, isCooling: one.isCooling });
    }
  });
  return kept.sort(byAt);
}

/** Returns the reservations between two offsets of a space. */
export function keptBetween(space, from, to) {
  return space.kept.slice(lowerBound(space.kept, from), lowerBound(space.kept, to));
}

/** A range of addresses as a space of cells. */
export function addressSpace(name, range, cidr, holders, pools) {
  const { family, base, size } = parseCidr(range.cidr);
  const ours = holders.filter((holder) => holder.family === family && !holder.isBalancer);
  const parts = [];
  pools.forEach((pool, n) => {
    for (const part of pool.parts) {
      const where = parseCidr(part.cidr);
      if (where && where.family === family && where.base >= base && where.base < base + size) {
        parts.push({ name: pool.name, n, from: where.base - base, to: where.base - base + where.size });
      }
    }
  });
  return {
    id: range.cidr, kind: "servicecidrs", object: name, title: range.cidr, state: rangeState(cidr), limit: 2048n, unit: "address", units: "addresses",
    base, size, usable: BigInt(range.usable), band: { from: 1n, to: 1n + BigInt(range.band) }, parts,
    holders: between(ours, base, base + size),
    isUsable: (offset) => offset > 0n && (family === 6 || offset < size - 1n || size < 2n),
    ...addressCells(family, base, size, pools),
  };
}

/** A range of a load balancer pool as a space of cells. `kind` is the pool's resource. */
export function balancerSpace(kind, pool, range, holders) {
  const { family, number: base } = parseAddress(range.first);
  const size = parseAddress(range.last).number - base + 1n;
  const ours = holders.filter((holder) => holder.family === family && holder.isBalancer);
  return {
    id: `${keyOf[kind](pool)} ${range.first}`, kind, ns: pool.ns, object: pool.name, title: range.text, state: rangeState(pool), role: "load balancer pool",
    limit: 2048n, unit: "address", units: "addresses", base, size, usable: size, band: { from: 0n, to: 0n }, parts: [], isBalancer: true,
    holders: between(ours, base, base + size),
    isUsable: () => true,
    ...addressCells(family, base, size, [{ name: pool.name, spec: pool, coolingDown: pool.coolingDown }]),
  };
}

/** The members that all address spaces share: the names of their cells, and the reservations of `pools`. */
function addressCells(family, base, size, pools) {
  const find = (text) => {
    const parsed = parseAddress(text);
    return parsed && parsed.family === family && parsed.number >= base && parsed.number < base + size ? parsed.number - base : null;
  };
  return {
    family, find,
    kept: reservations(pools, (one) => (one.address ? find(one.address) : null), size),
    nameOf: (offset) => formatAddress(family, base + offset),
    shortName: (offset) => (family === 4 ? `.${(base + offset) & 255n}` : `:${((base + offset) & 65535n).toString(16)}`),
  };
}

/** A range of node ports as a space of cells. `ranges` has all of them, because another may exclude some of its ports. */
export function portSpace(range, holders, pools, ranges = [range]) {
  const [base, size] = [BigInt(range.first), BigInt(range.last - range.first + 1)];
  const excluded = new Set();
  for (const other of ranges.filter(({ role }) => role === "Excluded")) {
    for (let port = Math.max(other.first, range.first); port <= Math.min(other.last, range.last); port += 1) excluded.add(port);
  }
  const parts = [];
  pools.forEach((pool, n) => {
    for (const span of pool.spec.nodePorts ?? []) {
      if (span.firstPort <= range.last && span.lastPort >= range.first) {
        parts.push({ name: pool.name, n, from: BigInt(span.firstPort) - base, to: BigInt(span.lastPort) + 1n - base });
      }
    }
  });
  return {
    id: `${range.first}-${range.last}`, kind: range.name ? "nodeportranges" : null, object: range.name, title: `${range.first}–${range.last}`,
    state: rangeState(range), role: range.role, limit: 4096n, unit: "port", units: "ports",
    base, size, usable: range.role === "Excluded" ? size : size - BigInt(excluded.size), band: { from: 0n, to: BigInt(range.band) }, parts,
    kept: reservations(pools, (one) => (one.nodePort ? BigInt(one.nodePort) - base : null), size),
    holders: between(holders, base, base + size),
    nameOf: (offset) => String(base + offset),
    shortName: (offset) => String(base + offset),
    isUsable: (offset) => !excluded.has(Number(base + offset)),
    find: (text) => {
      if (!/^\d{1,5}$/.test(text)) return null;
      const offset = BigInt(text) - base;
      return offset >= 0n && offset < size ? offset : null;
    },
  };
}

function between(holders, from, to) {
  return holders.slice(lowerBound(holders, from), lowerBound(holders, to));
}

function rangeState(range) {
  if (range?.deleting) return { word: "deleting", why: range.notReady };
  return range?.notReady === undefined ? { word: "ready" } : { word: "not ready", why: range.notReady };
}

/**
 * Whether the offsets from `from` up to `to` have a "free" value, are "full", or are all "unusable". `withheld` has offsets that are
 * not free either. The search stops at the first free value, so its cost does not depend on the size of the space.
 */
function vacancy(space, from, to, withheld = []) {
  const held = between(space.holders, space.base + from, space.base + to).map((holder) => holder.at - space.base);
  const taken = new Set([...held, ...withheld]);
  let result = "unusable";
  for (let offset = from < 0n ? 0n : from; offset < to && offset < space.size; offset += 1n) {
    if (!space.isUsable(offset)) continue;
    if (!taken.has(offset)) return "free";
    result = "full";
  }
  return result;
}

/** Whether a range is ready, and all its usable values are allocated. */
export function isFull(space) {
  return space.state.word === "ready" && vacancy(space, 0n, space.size) === "full";
}

/** The names of the ServicePools whose values of one family, or whose ports, are all allocated, reserved or cooling down. */
export function fullPools(spaces) {
  const groups = new Map();
  for (const space of spaces.filter((one) => one.state.word === "ready")) {
    for (const { name, from, to } of space.parts) {
      const key = `${name} ${space.family}`;
      if (!groups.has(key)) groups.set(key, { name, results: new Set() });
      groups.get(key).results.add(vacancy(space, from, to, keptBetween(space, from, to).map((kept) => kept.at)));
    }
  }
  const full = [...groups.values()].filter(({ results }) => results.has("full") && !results.has("free"));
  return [...new Set(full.map(({ name }) => name))];
}

/** How many values are allocated in each band. */
export function usage(space) {
  const lower = lowerBound(space.holders, space.base + space.band.to) - lowerBound(space.holders, space.base + space.band.from);
  const band = space.band.to - space.band.from;
  const upper = space.holders.length - lower;
  return { taken: space.holders.length, lower, band, upper, above: space.usable > band ? space.usable - band : 0n };
}

/** Returns the part of a space that a map shows, divided into cells of 2^bits values each. */
export function window_(space, from = 0n, length = space.size) {
  let bits = 0n;
  while (((length + (1n << bits) - 1n) >> bits) > space.limit) bits += 1n;
  return { from, length, bits, cells: Number((length + (1n << bits) - 1n) >> bits) };
}

/** Returns for each cell the number of allocated values, the number of those with a problem, and the index of its first holder. */
export function bins(space, view) {
  const counts = new Uint32Array(view.cells);
  const bad = new Uint32Array(view.cells);
  const start = new Uint32Array(view.cells);
  const first = space.base + view.from;
  for (let at = lowerBound(space.holders, first); at < space.holders.length; at += 1) {
    const offset = space.holders[at].at - first;
    if (offset >= view.length) break;
    const cell = Number(offset >> view.bits);
    if (counts[cell] === 0) start[cell] = at;
    counts[cell] += 1;
    if (space.holders[at].problem) bad[cell] += 1;
  }
  return { counts, bad, start };
}

/** How dark a cell is, from 0 for an empty one to 5 for a full one. */
export function density(taken, bits) {
  if (taken === 0) return 0;
  if (bits === 0n) return 4;
  return Math.min(5, 1 + Math.floor((4 * Math.log2(taken)) / Number(bits) + 1e-9));
}

/** Sums each Service's endpoints over its slices: ready, terminating but serving, terminating, and not ready. */
export function endpointCounts(slices) {
  const all = new Map();
  for (const slice of slices.values()) {
    if (!slice.service) continue;
    const key = `${slice.ns}/${slice.service}`;
    const sum = all.get(key) ?? { counts: [0, 0, 0, 0], slices: 0, hinted: 0, versions: "" };
    slice.counts.forEach((n, at) => { sum.counts[at] += n; });
    sum.slices += 1;
    sum.hinted += slice.hinted ?? 0;
    sum.versions += `${slice.name}@${slice.version},`;
    all.set(key, sum);
  }
  return all;
}

/** The problem that the watched rows alone show. It is displayed until the server's findings arrive. */
export function serviceProblem(service, endpoints) {
  if (service.deleting) return { severity: "Warning", code: "Deleting", message: "The Service is being deleted." };
  if (service.type !== "ExternalName" && (service.ips ?? []).length === 0) return { severity: "Problem", code: "NoClusterIP", message: "The Service is waiting for its cluster IP." };
  if (!service.selector || service.type === "ExternalName") return null;
  if (!endpoints || endpoints.counts.every((n) => n === 0)) return { severity: "Problem", code: "NoEndpoints", message: "The Service has no endpoints." };
  return endpoints.counts[0] === 0 ? { severity: "Problem", code: "NoReadyEndpoint", message: "No endpoint is ready." } : null;
}

/** A Service's ports in one line. */
export function portsText(service) {
  return (service.ports ?? []).map((port) => `${port.port}${port.node ? `:${port.node}` : ""}${port.protocol === "TCP" ? "" : `/${port.protocol}`} -> ${port.target ?? port.port}`).join(", ");
}

/** Returns the text in which a search looks for its words: the Service's name, type, addresses and ports. */
export function searchText(service) {
  return `${service.ns}/${service.name} ${service.type} ${[...(service.ips ?? []), ...externalAddresses(service)].join(" ")} ${portsText(service)} ${service.health ?? ""} ${service.externalName ?? ""}`.toLowerCase();
}

/** The keys of the Services that have an endpoint with this address. */
export function servicesWithEndpoint(slices, text) {
  const address = parseAddress(text);
  if (!address) return new Set();
  const canonical = formatAddress(address.family, address.number);
  return new Set([...slices.values()].filter((slice) => slice.service && slice.addresses.includes(canonical)).map((slice) => `${slice.ns}/${slice.service}`));
}
