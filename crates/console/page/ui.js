// Elements and units. Strings only ever become text nodes, so no key, value or name can become markup.

import { Failure } from "./api.js";

/**
 * @typedef {Node | string | null | false | undefined} Child
 * @typedef {import("./api.js").Cluster} Cluster
 * @typedef {{update?: (cluster: Cluster) => void, navigate?: (parameters: URLSearchParams) => void, close?: () => void}} View
 */

/** @type {(children: Child[]) => (Node | string)[]} */
const present = (children) => children.flatMap((child) => child || []);

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {string | Partial<HTMLElementTagNameMap[T]>} properties A string is the class.
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function h(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), typeof properties === "string" ? { className: properties } : properties);
  element.append(...present(children));
  return element;
}

/**
 * Replaces an element's content. The keyboard focus returns to the element with the same ID, and tables stay scrolled.
 * @param {HTMLElement} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const focused = document.activeElement?.id;
  const offsets = [...parent.querySelectorAll(".scroll")].map((element) => element.scrollLeft);
  parent.replaceChildren(...present(children));
  if (offsets.some(Boolean)) parent.querySelectorAll(".scroll").forEach((element, n) => (element.scrollLeft = offsets[n] ?? 0));
  if (focused && document.activeElement?.id !== focused) document.getElementById(focused)?.focus({ preventScroll: true });
}

/** @type {(title: string, note: Child, ...content: Child[]) => HTMLElement} */
export const card = (title, note, ...content) => h("section", "card", h("header", "", h("h2", "", title), note && h("p", "", note)), ...content);

/** @type {(tone: string, text: string) => HTMLElement} */
export const pill = (tone, text) => h("span", `pill ${tone}`, text);

/** @type {(label: string, figure: string, note: string) => HTMLElement} */
export const tile = (label, figure, note) => h("div", "card tile", h("span", "", label), h("strong", "", figure), h("span", "", note));

/** Turns `commands` into code. @type {(text: string) => Child[]} */
export const prose = (text) => text.split("`").map((part, n) => (n % 2 ? h("code", "", part) : part));

/** @type {(title: string, text: string, tone?: string) => HTMLElement} */
export const empty = (title, text, tone = "") => h("div", `empty ${tone}`, h("h3", "", title), h("p", "", ...prose(text)));

export const loading = () => empty("Loading…", "");

/** @param {unknown} error */
export function failed(error) {
  const status = error instanceof Failure ? error.status : 0;
  if (status === 501) return empty("Needs Quorate", "The member that responded runs etcd or an earlier release, which does not keep this.");
  if (status === 401) return empty("Permission denied", "The user of `etcdctl console` may not read this. Try another prefix, or the root role.");
  return h("div", "empty critical", h("h3", "", "Cannot load this"), h("p", "", error instanceof Error ? error.message : String(error)));
}

/** Why there are no records. @param {Cluster} cluster */
export function noRecords(cluster) {
  return cluster.diagnosis.members.length
    ? empty("Needs Quorate", "No member that responded has a recorder. The overview and the key browser also work with etcd.")
    : empty("No member responds", "The overview lists the errors.", "critical");
}

/**
 * @param {string[]} headings One that starts with ">" is of a column of numbers.
 * @param {Child[][]} rows
 */
export function table(headings, rows) {
  const kind = (/** @type {number} */ n) => (headings[n]?.startsWith(">") ? "number" : "");
  const head = h("tr", "", ...headings.map((heading, n) => h("th", { className: kind(n), scope: "col" }, heading.replace(/^>/, ""))));
  const body = rows.map((cells) => h("tr", "", ...cells.map((cell, n) => h("td", kind(n), cell))));
  return h("div", "scroll", h("table", "list", h("thead", "", head), h("tbody", "", ...body)));
}

/**
 * @param {number[]} shares From 0 to 1.
 * @param {string} tone
 */
export function bar(shares, tone = "") {
  const parts = shares.map((share) => {
    const part = h("i", "");
    part.style.width = `${Math.min(share, 1) * 100}%`;
    return part;
  });
  return h("div", `bar ${tone}`, ...parts);
}

/**
 * The option that is chosen under a label. It outlasts a reload.
 * @template T
 * @param {string} label
 * @param {[string, T][]} options
 * @param {T} initial
 */
export const chosen = (label, options, initial) => options.find(([text]) => text === sessionStorage.getItem(label))?.[1] ?? initial;

/**
 * A group of buttons, of which one is pressed.
 * @template T
 * @param {string} label
 * @param {[string, T][]} options
 * @param {T} initial
 * @param {(value: T) => void} choose
 */
export function choice(label, options, initial, choose) {
  const buttons = options.map(([text, value]) => {
    const element = h("button", { type: "button", ariaPressed: String(value === initial) }, text);
    element.addEventListener("click", () => {
      for (const other of buttons) other.ariaPressed = String(other === element);
      sessionStorage.setItem(label, text);
      choose(value);
    });
    return element;
  });
  return h("div", { className: "choice", role: "group", ariaLabel: label }, ...buttons);
}

/** @type {(id: string, text: string, action: (() => void) | false) => HTMLElement} */
export const button = (id, text, action) => h("button", { id, type: "button", disabled: !action, onclick: action || null }, text);

/** @type {(isCurrent: boolean) => Child} */
export const staleness = (isCurrent) =>
  !isCurrent && h("p", "body", pill("warning", "may be old"), " No quorum confirms this. It is what one member has.");

/** For what does not refresh itself. */
export const readAt = () => h("p", "body muted", `Read at ${clock(Date.now())}`);

/** Keys arrive as Go string literals. Returns the key itself, unless that cannot be shown. @param {string} key */
export const literal = (key) => (key.replaceAll(/\\["\\]/g, "").includes("\\") ? null : key.replaceAll(/\\(.)/g, "$1"));

/** @type {(key: string) => HTMLElement} */
export const keyName = (key) => h("span", "mono", literal(key) ?? key, literal(key) === null && h("span", "muted", " (escaped)"));

/**
 * Keys without a prefix are not a range that a view could show.
 * @type {(view: string, prefix: string) => HTMLElement}
 */
export const prefixLink = (view, prefix) =>
  prefix ? h("a", { className: "mono", id: `prefix ${prefix}`, href: link(view, prefix) }, keyName(prefix)) : h("span", "mono muted", "(no prefix)");

/** @type {[string, number][]} */
export const RANGES = [["5 min", 300_000], ["15 min", 900_000], ["1 hour", 3_600_000]];

/** @type {(view: string, prefix: string) => string} */
export const link = (view, prefix) => `#${view}?${new URLSearchParams({ prefix })}`;

const digits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @type {(value: number) => string} */
export const number = (value) => {
  if (value > 0 && value < 0.05) return "< 0.1";
  return value < 100 ? digits.format(Math.round(value * 10) / 10) : Math.round(value).toLocaleString("en");
};

/** @param {number} bytes */
export function size(bytes) {
  const unit = Math.min(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 4);
  return `${digits.format(bytes / 1000 ** unit)} ${["B", "kB", "MB", "GB", "TB"][unit]}`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms < 1000) return `${digits.format(Math.round(ms * 100) / 100)} ms`;
  if (ms < 120_000) return `${ms < 10_000 ? (ms / 1000).toFixed(1) : Math.round(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
}

/** @type {(time: number) => string} */
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

/** @type {(time: number) => string} */
export const date = (time) => new Date(time).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
