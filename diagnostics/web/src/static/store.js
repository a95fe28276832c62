// The client-side cache of the server's data: a full load of all rows, then incremental changes and log lines.

import { age } from "./dom.js";
import { layOut } from "./model.js";

const KINDS = ["services", "endpointslices", "nodes", "servicepools", "loadbalancerpools", "ipaddresspools"];
/** The data is stale if one of these kinds cannot be read. */
const ESSENTIAL = ["services", "endpointslices"];
const MAX_LINES = 5000;
/** A report also depends on time and on kinds that are not watched, so it expires after this many milliseconds. */
const REPORT_LIFETIME = 60000;
/** The shortest pause between two requests for a report, and the silence after which a stream counts as lost. */
const REPORT_PAUSE = 500;
const MAX_SILENCE = 12000;
/** The header and the storage key of the session. Unlike a cookie, the storage is not shared with other ports of the host. */
const SESSION = "Page-Session";
/** The header with the age of a report, in milliseconds. */
const AGE = "Page-Age-Ms";
const UNREACHABLE = "the server cannot be reached";

/** Sends a request with the session. On failure, it throws an error with the server's message and the status code. */
export async function request(path, headers, signal) {
  const options = { headers: { [SESSION]: localStorage.getItem(SESSION) ?? "", ...headers }, cache: "no-store", signal };
  const response = await fetch(path, options).catch(() => Promise.reject(new Error(UNREACHABLE)));
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  throw Object.assign(new Error(body.error ?? `the server returned ${response.status}`), { status: response.status });
}

/** @param {string} path @param {AbortSignal} [signal] */
export async function fetchJson(path, signal) {
  return (await request(path, {}, signal)).json();
}

/** Exchanges the link key or the token in `headers` for a session. */
export async function beginSession(headers) {
  localStorage.setItem(SESSION, (await request("session", headers)).headers.get(SESSION));
}

const keyOf = (row) => (row.ns ? `${row.ns}/${row.name}` : row.name);

/** A result that the server computes for the whole cluster. It is loaded only while a view reads it, and kept if a request fails. */
class Report {
  /** @type {any} */
  value = null;
  error = null;
  /** Whether `value` is the server's last report from before this page asked. It is shown until a new one arrives. */
  isInherited = false;
  #checkedAt = null;
  #isExpired = true;
  #loading = null;
  #timer = null;

  /** `load` gets a function that fetches the report, and returns `value`. */
  constructor(store, path, load) {
    Object.assign(this, { store, path, load });
  }

  /** Returns the last result, and starts to load a new one if it is out of date. */
  get(acceptsLast = this.value === null) {
    if (this.#isExpired && !this.#loading && !this.store.reading && !this.store.isStale) this.#loading = this.#reload(acceptsLast);
    return this.value;
  }

  /** Says how old `value` is, in a sentence. */
  describeAge() {
    return this.#checkedAt === null ? "" : `Checked ${age(this.#checkedAt)} ago.`;
  }

  /** Waits for a result that includes all changes until now. */
  async fresh() {
    await this.#loading;
    this.get(false);
    await this.#loading;
    return this.value;
  }

  expire() {
    this.#isExpired = true;
  }

  async #reload(acceptsLast) {
    this.#isExpired = false;
    clearTimeout(this.#timer);
    await this.pause;
    try {
      const sentAt = Date.now();
      let checkedAt = sentAt;
      const value = await this.load(async () => {
        const response = await request(acceptsLast ? `${this.path}?last=true` : this.path);
        checkedAt = Date.now() - Number(response.headers.get(AGE));
        return response.json();
      });
      if (!this.store.isStale) {
        [this.value, this.error, this.#checkedAt] = [value, null, checkedAt];
        this.isInherited = acceptsLast && checkedAt < sentAt;
        this.#isExpired ||= this.isInherited;
      }
    } catch (error) {
      if (error.status && !this.store.isStale) this.error = error.message;
    }
    this.pause = new Promise((resolve) => setTimeout(resolve, REPORT_PAUSE));
    this.#loading = null;
    this.#timer = setTimeout(() => {
      this.expire();
      this.store.changed([this.path]);
    }, REPORT_LIFETIME);
    this.store.changed([this.path]);
  }
}

/** All rows, kept up to date. It dispatches the events `change` (with the changed kinds), `lines`, `state` and `signedout`. */
class Store extends EventTarget {
  rows = Object.fromEntries(KINDS.map((kind) => [kind, new Map()]));
  kinds = {};
  about = { title: "" };
  lines = [];
  state = "connecting";
  ranges = new Report(this, "ranges", async (fetchReport) => layOut(await fetchReport()));
  /** The problems and warnings of each Service, worst first, its notes, and the rows of the EndpointSlices when the check began. */
  findings = new Report(this, "findings", async (fetchReport) => {
    const slices = [...this.rows.endpointslices.values()];
    const { findings, unknown, nextSteps } = await fetchReport();
    const byService = (areNotes) => Map.groupBy(findings.filter(({ kind, severity }) => kind === "Service" && (severity === "Note") === areNotes),
      ({ namespace, name }) => `${namespace}/${name}`);
    const { gaps = [], advice = [] } = Object.groupBy(unknown, ({ kind }) => (nextSteps.includes(kind) ? "advice" : "gaps"));
    return { byService: byService(false), notes: byService(true), gaps, advice, slices };
  });
  #version = -1;
  #retry = 1000;
  /** The last times at which the stream delivered anything, and at which rows arrived, while the data counted as current. */
  #heardAt = null;
  #changedAt = null;

  /** The last time at which the data was known to be current. An API server that hangs is noticed late, so only its changes count. */
  get updatedAt() {
    return this.unreadable(ESSENTIAL).length > 0 ? this.#changedAt : this.#heardAt;
  }

  /** Whether the first lists are still in progress. */
  get reading() {
    return this.#version < 0 || Object.values(this.kinds).some((kind) => kind.state === "reading");
  }

  /** Whether changes no longer arrive, from the server or from the API server behind it. */
  get isStale() {
    return this.state === "lost" || this.unreadable(ESSENTIAL).length > 0;
  }

  /** @param {string[]} kinds @returns {string[]} Those of the kinds that the server cannot read. */
  unreadable(kinds) {
    return kinds.filter((kind) => this.kinds[kind]?.state === "failing");
  }

  /** Follows the event stream, and reopens it until the server denies access. */
  async follow() {
    for (;;) {
      const error = await this.#readStream().catch((thrown) => thrown);
      if (error?.status === 401 || error?.status === 403) {
        this.dispatchEvent(new CustomEvent("signedout", { detail: error }));
        return;
      }
      this.failure = error?.status ? error.message : UNREACHABLE;
      this.#set("lost");
      await new Promise((resolve) => setTimeout(resolve, this.#retry));
      this.#retry = Math.min(this.#retry * 2, 8000);
    }
  }

  /**
   * EventSource cannot send a header, so the events are parsed here. They are handled in order, and wait while rows are loaded.
   * The stream is read meanwhile, so that a connection that hangs is noticed then too.
   */
  async #readStream() {
    const connection = new AbortController();
    const unlessSilent = (promise) => {
      const timer = setTimeout(() => connection.abort(), MAX_SILENCE);
      return promise.finally(() => clearTimeout(timer));
    };
    const reader = (await unlessSilent(request("events", {}, connection.signal))).body.pipeThrough(new TextDecoderStream()).getReader();
    try {
      let [rest, handled] = ["", Promise.resolve()];
      for (let part = await unlessSilent(reader.read()); !part.done; part = await unlessSilent(reader.read())) {
        const events = (rest + part.value).split("\n\n");
        rest = events.pop();
        handled = handled.then(() => this.#handle(events, connection.signal));
        handled.catch((error) => connection.abort(error));
      }
    } finally {
      connection.abort();
    }
  }

  async #handle(events, signal) {
    for (const [, name, data] of events.map((event) => /^event: (\w+)\ndata: ([^\n]*)/.exec(event) ?? [])) {
      if (name === "anew") await this.#load(signal);
      if (name === "changes") this.#apply(JSON.parse(data));
      if (name === "reconciles") this.#add(JSON.parse(data));
    }
    if (!this.isStale) this.#heardAt = Date.now();
  }

  #set(state) {
    this.state = state;
    this.dispatchEvent(new Event("state"));
  }

  async #load(signal) {
    const { title, started, kinds, rows, version } = await fetchJson("data", signal);
    signal.throwIfAborted();
    // A restarted server numbers its log lines from the beginning again.
    if (this.about.started !== started) this.lines = [];
    [this.about, this.kinds, this.#version, this.#retry] = [{ title, started }, kinds, version, 1000];
    for (const kind of KINDS) this.rows[kind] = new Map(rows[kind].map((row) => [keyOf(row), row]));
    this.#set("live");
    if (!this.isStale) this.#heardAt = this.#changedAt = Date.now();
    this.ranges.expire();
    this.findings.expire();
    this.changed([...KINDS, "ranges"]);
    this.#add(await fetchJson(`reconciles?after=${this.lines.at(-1)?.n ?? 0}`, signal));
  }

  #apply({ version, set, gone, kinds }) {
    if (version <= this.#version) return;
    this.#version = version;
    const changed = kinds ? [...KINDS] : Object.keys({ ...set, ...gone });
    // The row of a Service also changes with its endpoints, which do not affect the ranges.
    const isEdited = gone.services || set.services?.some((row) => this.rows.services.get(keyOf(row))?.version !== row.version);
    if (isEdited || changed.some((kind) => kind !== "services" && kind !== "endpointslices")) {
      this.ranges.expire();
      changed.push("ranges");
    }
    for (const kind of KINDS) {
      for (const row of set[kind] ?? []) this.rows[kind].set(keyOf(row), row);
      for (const key of gone[kind] ?? []) this.rows[kind].delete(key);
    }
    this.kinds = kinds ?? this.kinds;
    if (!this.isStale && Object.keys({ ...set, ...gone }).length > 0) this.#changedAt = Date.now();
    this.findings.expire();
    this.changed(changed);
  }

  changed(kinds) {
    this.dispatchEvent(new CustomEvent("change", { detail: new Set(kinds) }));
  }

  #add(lines) {
    const last = this.lines.at(-1)?.n ?? 0;
    const fresh = lines.filter((line) => line.n > last);
    if (fresh.length === 0) return;
    this.lines = [...this.lines, ...fresh].slice(-MAX_LINES);
    this.dispatchEvent(new CustomEvent("lines", { detail: fresh }));
    // A reconcile can begin or stop keeping endpoints without a write. No row changes then, and its line has the same version twice.
    if (fresh.some(({ fields }) => /^(\d+)->\1$/.test(fields.newest))) {
      this.findings.expire();
      this.changed(["findings"]);
    }
  }
}

/** The data that all views share. */
export const store = new Store();
