// The application shell: sign-in, routing between views, and the header that all views share.

import { h, set } from "./dom.js";
import { ServiceView } from "./endpoints.js";
import { dismiss, install } from "./explain.js";
import { formatAddress, parseAddress } from "./model.js";
import { BALANCER_POOLS, RangesView, locate, locatePool } from "./ranges.js";
import { ReconcilesView } from "./reconciles.js";
import { ServicesView } from "./services.js";
import { Store, fetchJson } from "./store.js";

const VIEWS = [
  { name: "services", label: "Services", make: ServicesView },
  { name: "service", label: "Service", make: ServiceView, of: "services" },
  { name: "addresses", label: "Addresses", make: RangesView },
  { name: "ports", label: "Node ports", make: RangesView },
  { name: "reconciles", label: "Reconciles", make: ReconcilesView },
];
/** The default view. It opens first because it shows the problems. */
const HOME = VIEWS.find((view) => view.name === "services");
const TITLES = { servicecidrs: "ServiceCIDRs", ipaddresses: "IPAddresses", endpointslices: "EndpointSlices", services: "Services", nodes: "Nodes" };
/** Kinds that a cluster does not need to serve. */
const OPTIONAL = new Set(["nodeports", "nodeportranges", "servicepools", ...BALANCER_POOLS]);

const [main, views, state, trouble] = ["main", "views", "state", "trouble"].map((id) => document.getElementById(id));
const store = new Store();
let shown = null;

/** Decodes a URL segment. A truncated or mistyped one is returned unchanged, and then matches no object. */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** Returns the view name, path segments and query from the URL's fragment. */
function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [name, ...parts] = path.split("/").map(decoded);
  return { name: name || HOME.name, parts, query: new URLSearchParams(query ?? "") };
}

function go(hash, quietly = false) {
  if (quietly) history.replaceState(null, "", hash);
  else if (location.hash === hash) show();
  else location.hash = hash;
}

function show() {
  const { name, parts, query } = route();
  if (name === "find") {
    find(parts[0], parts[1] ?? "");
    return;
  }
  const view = VIEWS.find((one) => one.name === name) ?? HOME;
  const key = [view.name, ...parts].join("/");
  dismiss();
  if (shown?.key !== key) {
    const first = shown === null;
    shown?.instance.destroy();
    const Make = view.make;
    shown = { key, view, instance: new Make(store, view.name, go) };
    set(main, shown.instance.element);
    mark(view);
    shown.instance.show(query, parts);
    scrollTo(0, 0);
    if (!first) main.querySelector("h1")?.focus({ preventScroll: true });
  } else shown.instance.show(query, parts);
  document.title = `${main.querySelector("h1")?.textContent.replace("why?", "").trim() ?? view.label} – ${store.about.title || "Services"}`;
}

/** Navigates to an address's or port's position in its range. */
function find(kind, text) {
  const subject = kind === "port" ? "ports" : "addresses";
  if (store.reading) {
    store.addEventListener("change", show, { once: true });
    return;
  }
  const found = locate(store, subject, text);
  // A value outside every range may still belong to a Service. If it does not, the Service list shows that nothing matches.
  const address = parseAddress(text);
  const search = address ? formatAddress(address.family, address.number) : text;
  location.replace(found ? `#/${subject}?${new URLSearchParams({ range: found.space.id, at: String(found.at) })}` : `#/services?${new URLSearchParams({ search })}`);
}

function mark(view) {
  set(views, h("ul", null, VIEWS.filter((one) => !one.of).map((one) => h("li", null,
    h("a", { href: `#/${one.name}`, "aria-current": one.name === (view.of ?? view.name) ? "page" : null }, one.label)))));
}

function showConnectionState() {
  const labels = { connecting: "connecting…", live: "live", lost: "connection lost, retrying…" };
  state.className = store.state;
  state.textContent = labels[store.state];
}

/** Shows a warning for each required kind that cannot be read or is not served. */
function showUnreadableKinds() {
  const warnings = Object.entries(store.kinds).map(([kind, { state: kindState, why }]) => {
    // The controllers may have no permission for a kind whose feature is disabled. The range views mention that.
    if (OPTIONAL.has(kind)) return null;
    if (kindState === "failing") return h("p", { class: "problem" }, `${TITLES[kind]} cannot be read: ${why}`);
    if (kindState === "absent") return h("p", { class: "problem" }, `This server has no ${TITLES[kind]}.`);
    return null;
  });
  const text = warnings.map((one) => one?.textContent ?? "").join();
  if (trouble.dataset.text === text) return;
  trouble.dataset.text = text;
  set(trouble, warnings);
}

/** Prompts for a token or a new link. The server's error explains how to get one, which differs between `lab` and `run`. */
function signIn(why) {
  shown?.instance.destroy();
  shown = null;
  set(views);
  const input = h("input", { type: "password", id: "token", autocomplete: "off", required: true });
  const errorText = h("p", { class: "problem", role: "alert" }, why ?? "");
  const enter = async (event) => {
    event.preventDefault();
    try {
      await fetchJson("session", { Authorization: `Bearer ${input.value.trim()}` });
      begin();
    } catch (error) {
      errorText.textContent = error.message;
    }
  };
  set(main, h("div", { class: "card sign-in" }, h("h1", { tabindex: "-1" }, "Sign in"),
    h("p", null, "Open a single-use link, or enter a bearer token. It is sent only to this server and is not stored in the browser."),
    h("form", { class: "find wide", onsubmit: enter }, h("label", { for: "token" }, "Token"), input, h("button", { type: "submit" }, "Sign in")), errorText));
  state.textContent = "";
  main.querySelector("h1").focus();
}

/** Exchanges the single-use link in the URL for a session, if there is one. */
async function redeem() {
  const key = /^#key=([0-9a-f]+)$/.exec(location.hash)?.[1];
  if (!key) return;
  history.replaceState(null, "", location.pathname);
  // A link that was already used causes no problem if the browser has a session.
  await fetchJson("session", { "Page-Key": key });
}

async function begin() {
  set(main, h("p", { class: "muted" }, "Loading…"));
  try {
    await fetchJson("reconciles?after=9007199254740991");
  } catch (error) {
    if (error.status === 401 || error.status === 403) {
      signIn(error.message);
      return;
    }
  }
  store.start();
  show();
}

document.getElementById("search").addEventListener("submit", (event) => {
  event.preventDefault();
  const input = document.getElementById("go-to");
  const text = input.value.trim();
  input.value = "";
  const isServiceName = [...store.rows.services.values()].some((service) => service.name === text || service.ns === text);
  const pool = isServiceName ? null : locatePool(store, text);
  if (parseAddress(text)) go(`#/find/address/${encodeURIComponent(text)}`);
  else if (/^\d{1,5}$/.test(text)) go(`#/find/port/${text}`);
  else if (store.rows.services.has(text)) go(`#/service/${text.split("/").map(encodeURIComponent).join("/")}`);
  else if (pool) go(`#/addresses?${new URLSearchParams({ range: pool.id })}`);
  else if (text) go(`#/services?${new URLSearchParams({ search: text })}`);
});
document.addEventListener("keydown", (event) => {
  const typing = /^(INPUT|TEXTAREA|SELECT)$/.test(document.activeElement?.tagName ?? "");
  if (event.key !== "/" || typing || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  document.getElementById("go-to").focus();
});
addEventListener("hashchange", () => {
  if (location.hash.startsWith("#key=")) location.reload();
  else if (location.hash !== "#main") show();
});
store.addEventListener("state", showConnectionState);
store.addEventListener("change", (event) => {
  showUnreadableKinds();
  if (shown?.instance.concerns(event.detail)) shown.instance.update();
});
store.addEventListener("lines", (event) => {
  if (shown?.instance.concernsLines?.(event.detail)) shown.instance.update();
});
store.addEventListener("signedout", (event) => {
  if (!document.getElementById("token")) signIn(event.detail.message);
});
install(document.body, () => store.about.explains);
showConnectionState();
redeem().catch(() => {}).then(begin);
