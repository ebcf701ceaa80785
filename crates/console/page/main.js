// Navigation, the theme, and the refresh of the cluster's state.

import { get } from "./api.js";
import { backup } from "./backup.js";
import { zoom } from "./charts.js";
import { events } from "./events.js";
import { keys } from "./keys.js";
import { latency } from "./latency.js";
import { members } from "./members.js";
import { overview } from "./overview.js";
import { space } from "./space.js";
import { traffic } from "./traffic.js";
import { clock, fill, h, loading, pill } from "./ui.js";

/** @type {[string, (root: HTMLElement, parameters: URLSearchParams) => import("./ui.js").View][]} */
const VIEWS = Object.entries({ overview, latency, traffic, space, backup, keys, members, events });
const REFRESH_MS = 3000;
const STALE_MS = 15_000;

/** @param {string} id */
function part(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no #${id}`);
  return element;
}

const title = (/** @type {string} */ name) => name.charAt(0).toUpperCase() + name.slice(1);

/** @type {import("./api.js").Cluster | undefined} */
let cluster;
/** @type {import("./ui.js").View} */
let view = {};
let viewName = "";
const root = h("div", "stack");
const placeholder = h("div", "card", loading());

function update() {
  root.hidden = !cluster && view.update !== undefined;
  placeholder.hidden = !root.hidden;
  if (cluster) view.update?.(cluster);
}

/** A cluster has no name of its own, so its ID and the endpoint stand for one. */
function nameCluster() {
  if (cluster?.id) fill(part("cluster"), h("span", "", `Cluster ${cluster.id}`), h("span", "", cluster.endpoint));
  document.title = [part("title").textContent, cluster?.endpoint, "Quorate console"].filter(Boolean).join(" · ");
}

function navigate() {
  const [wanted, query] = location.hash.slice(1).split("?");
  const [name, open] = VIEWS.find(([known]) => known === wanted) ?? ["overview", overview];
  const parameters = new URLSearchParams(query);
  if (name === viewName && view.navigate) return view.navigate(parameters);
  viewName = name;
  const links = VIEWS.map(([other], n) => {
    const properties = { id: `to ${other}`, href: `#${other}`, ariaCurrent: other === name ? "page" : null, ariaKeyShortcuts: String(n + 1) };
    return h("a", properties, title(other), h("kbd", { ariaHidden: "true" }, String(n + 1)));
  });
  fill(part("nav"), ...links);
  fill(part("title"), title(name));
  view.close?.();
  zoom();
  view = open(root, parameters);
  nameCluster();
  update();
}

/** @param {import("./api.js").Diagnosis} diagnosis */
const essence = ({ summary, members: all, findings }) =>
  JSON.stringify([summary, all.map(({ id, role, state }) => [id, role, state]), findings.map(({ id, member }) => [id, member])]);

/** @param {string} reason */
function showOffline(reason) {
  part("offline").hidden = false;
  fill(part("health"), pill("neutral", "unknown"));
  fill(part("offline"), reason);
}

/** A stalled tunnel fails no request. */
function checkAge() {
  if (cluster && part("offline").hidden && Date.now() - cluster.time > STALE_MS) {
    showOffline(`This is the state of ${clock(cluster.time)}. etcdctl console has sent none since.`);
  }
}

/** The first state is quick, and has no findings that need two scrapes. */
async function refresh() {
  try {
    const state = await get("cluster", cluster ? {} : { quick: "1" });
    // Redrawing takes away the text that the user is copying, so only news does that.
    const redraws = getSelection()?.isCollapsed !== false || !cluster || essence(cluster.diagnosis) !== essence(state.diagnosis);
    cluster = { ...state, time: Date.now() };
    part("offline").hidden = true;
    const { severity } = state.diagnosis;
    if (!state.isQuick && part("health").textContent !== severity) fill(part("health"), pill(severity, severity));
    if (redraws) {
      nameCluster();
      fill(part("updated"), `Updated ${clock(cluster.time)}`);
      update();
    }
  } catch (error) {
    showOffline(error instanceof Error ? error.message : String(error));
  }
  // A hidden tab gets no animation frames, and so puts no load on the cluster.
  setTimeout(() => requestAnimationFrame(refresh), cluster?.isQuick && part("offline").hidden ? 0 : REFRESH_MS);
}

/** @param {boolean} isDark */
function setTheme(isDark) {
  document.documentElement.dataset["theme"] = isDark ? "dark" : "light";
  update();
}

function switchTheme() {
  const isDark = document.documentElement.dataset["theme"] !== "dark";
  sessionStorage.setItem("Dark", String(isDark));
  setTheme(isDark);
}

/** @param {KeyboardEvent} event */
function shortcut(event) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target instanceof HTMLInputElement) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  const [name] = VIEWS[Number(event.key) - 1] ?? [];
  if (name) location.hash = name;
  if (event.key === "t") switchTheme();
  if (event.key === "/" && document.getElementById("search")) {
    event.preventDefault();
    part("search").focus();
  }
}

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
prefersDark.addEventListener("change", () => setTheme(prefersDark.matches));
part("theme").addEventListener("click", switchTheme);
part("unzoom").addEventListener("click", () => zoom());
addEventListener("keydown", shortcut);
addEventListener("hashchange", navigate);
fill(part("view"), root, placeholder);
setTheme((sessionStorage.getItem("Dark") ?? String(prefersDark.matches)) === "true");
navigate();
setInterval(checkAge, 1000);
void refresh();
