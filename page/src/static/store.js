// The client-side cache of the server's data: a full load of all rows, then incremental changes and log lines.

import { keyOf } from "./model.js";

const KINDS = Object.keys(keyOf);
const MAX_LINES = 5000;
/** Findings also depend on kinds that are not watched, so they expire after this many milliseconds. */
const FINDINGS_LIFETIME = 60000;

/** Fetches JSON from the server. On failure, it throws an error with the server's message and the status code. */
export async function fetchJson(path, headers) {
  const response = await fetch(path, { headers, cache: "no-store" });
  if (response.status === 204) return null;
  const body = await response.json().catch(() => ({ error: `the server returned ${response.status}` }));
  if (response.ok) return body;
  throw Object.assign(new Error(body.error ?? `the server returned ${response.status}`), { status: response.status });
}

/** All rows, kept up to date. It dispatches the events `change` (with the changed kinds), `lines`, `state` and `signedout`. */
export class Store extends EventTarget {
  rows = Object.fromEntries(KINDS.map((kind) => [kind, new Map()]));
  kinds = {};
  about = { title: "", nodePorts: { first: 30000, last: 32767, band: 86 }, explains: false };
  lines = [];
  state = "connecting";
  #source = null;
  #version = -1;
  #loading = false;
  #needsReload = false;
  #waiting = [];
  #early = null;
  #derived = new Map();
  #retry = 1000;
  #findings = new Map();
  #stale = true;
  #checking = false;
  #expiry = null;
  findingsError = null;
  checked = false;
  /** The rows of the EndpointSlices when the last check began. */
  checkedSlices = [];

  /** Opens the event stream. Its first event triggers a load of all rows. */
  start() {
    this.#source?.close();
    this.#source = new EventSource("events");
    this.#source.addEventListener("anew", () => this.#load());
    this.#source.addEventListener("changes", (event) => this.#apply(JSON.parse(event.data)));
    this.#source.addEventListener("reconciles", (event) => this.#add(JSON.parse(event.data)));
    this.#source.onopen = () => {
      this.#retry = 1000;
      this.#catchUp();
    };
    this.#source.onerror = () => this.#lost();
  }

  /** Returns a value derived from the rows of some kinds. It is cached until one of those kinds changes. */
  derive(name, kinds, make) {
    const known = this.#derived.get(name);
    if (known) return known.value;
    const value = make(this.rows);
    this.#derived.set(name, { kinds, value });
    return value;
  }

  /** The problems and warnings of a Service, worst first. Starts a new check if the last one is out of date. */
  findings(key) {
    if (this.#stale && !this.#checking && this.about.explains) this.#check();
    return this.#findings.get(key) ?? [];
  }

  async #check() {
    [this.#stale, this.#checking] = [false, true];
    clearTimeout(this.#expiry);
    const byService = new Map();
    const slices = [...this.rows.endpointslices.values()];
    try {
      for (const finding of (await fetchJson("findings")).findings) {
        const key = `${finding.namespace}/${finding.name}`;
        if (finding.kind === "Service" && finding.severity !== "Note") byService.set(key, [...(byService.get(key) ?? []), finding]);
      }
      this.findingsError = null;
    } catch (error) {
      this.findingsError = error.message;
    }
    this.checked = this.findingsError === null;
    this.checkedSlices = slices;
    [this.#findings, this.#checking] = [byService, false];
    this.#expiry = setTimeout(() => {
      this.#stale = true;
      this.#changed(["findings"]);
    }, FINDINGS_LIFETIME);
    this.#changed(["findings"]);
  }

  /** Whether the rows of a kind are current, so that other rows can be compared with them. */
  has(kind) {
    return this.kinds[kind]?.state === "current";
  }

  /** Whether the first lists are still in progress. */
  get reading() {
    return this.#version < 0 || Object.values(this.kinds).some((kind) => kind.state === "reading");
  }

  #set(state) {
    if (this.state === state) return;
    this.state = state;
    this.dispatchEvent(new Event("state"));
  }

  #lost() {
    this.#set("lost");
    if (this.#source.readyState !== EventSource.CLOSED) return;
    setTimeout(() => this.#reopen(), this.#retry);
    this.#retry = Math.min(this.#retry * 2, 15000);
  }

  async #reopen() {
    try {
      await fetchJson("reconciles?after=9007199254740991");
      this.start();
    } catch (error) {
      if (error.status === 401 || error.status === 403) this.dispatchEvent(new CustomEvent("signedout", { detail: error }));
      else this.#lost();
    }
  }

  async #load() {
    if (this.#loading) {
      this.#needsReload = true;
      return;
    }
    this.#loading = true;
    try {
      const all = await fetchJson("data");
      // A restarted server numbers its log lines from the beginning again.
      const hasRestarted = this.about.started !== undefined && this.about.started !== all.started;
      this.about = { title: all.title, started: all.started, nodePorts: all.nodePorts, explains: all.explains };
      if (hasRestarted) {
        this.lines = [];
        this.#catchUp();
      }
      this.kinds = all.kinds;
      for (const kind of KINDS) this.rows[kind] = new Map(all.rows[kind].map((row) => [keyOf[kind](row), row]));
      this.#version = all.version;
      this.#set("live");
      this.#changed(KINDS);
    } catch (error) {
      if (error.status === 401 || error.status === 403) this.dispatchEvent(new CustomEvent("signedout", { detail: error }));
    }
    this.#loading = false;
    const waiting = this.#waiting.splice(0);
    if (this.#needsReload) {
      this.#needsReload = false;
      await this.#load();
    }
    waiting.forEach((changes) => this.#apply(changes));
  }

  #apply(changes) {
    if (this.#loading) {
      this.#waiting.push(changes);
      return;
    }
    if (changes.version <= this.#version) return;
    this.#version = changes.version;
    for (const [kind, rows] of Object.entries(changes.set)) for (const row of rows) this.rows[kind].set(keyOf[kind](row), row);
    for (const [kind, keys] of Object.entries(changes.gone)) for (const key of keys) this.rows[kind].delete(key);
    if (changes.kinds) this.kinds = changes.kinds;
    this.#changed(changes.kinds ? KINDS : [...Object.keys(changes.set), ...Object.keys(changes.gone)]);
  }

  #changed(kinds) {
    if (!kinds.includes("findings")) this.#stale = true;
    for (const [name, derived] of this.#derived) if (derived.kinds.some((kind) => kinds.includes(kind))) this.#derived.delete(name);
    this.dispatchEvent(new CustomEvent("change", { detail: new Set(kinds) }));
  }

  /** Fetches the lines that were logged before the stream opened. Lines that arrive in the meantime are queued behind them. */
  async #catchUp() {
    this.#early = [];
    const lines = await fetchJson(`reconciles?after=${this.lines.at(-1)?.n ?? 0}`).catch(() => []);
    const early = this.#early ?? [];
    this.#early = null;
    this.#add([...lines, ...early]);
  }

  #add(lines) {
    if (this.#early) {
      this.#early.push(...lines);
      return;
    }
    let last = this.lines.at(-1)?.n ?? 0;
    const fresh = [];
    for (const line of lines) {
      if (line.n <= last) continue;
      last = line.n;
      fresh.push(line);
    }
    if (fresh.length === 0) return;
    this.lines.push(...fresh);
    if (this.lines.length > MAX_LINES) this.lines.splice(0, this.lines.length - MAX_LINES);
    this.dispatchEvent(new CustomEvent("lines", { detail: fresh }));
    // A reconcile can begin or stop keeping endpoints without a write. No row changes then, and its line has the same version twice.
    if (fresh.some(({ fields }) => /^(\d+)->\1$/.test(fields.newest))) {
      this.#stale = true;
      this.#changed(["findings"]);
    }
  }
}
