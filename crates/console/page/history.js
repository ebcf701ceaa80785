// A key's value and its changes, and the deletions under a prefix. `etcdctl history` reads the same.

import { get } from "./api.js";
import { button, card, date, empty, failed, fill, h, keyName, loading, number, pill, readAt, size, staleness, table } from "./ui.js";

/**
 * @typedef {import("./api.js").History} History
 * @typedef {import("./api.js").Value} Value
 * @typedef {import("./ui.js").Child} Child
 * @typedef {(changes: Record<string, string[]>) => void} Go Changes parameters of the page's address.
 */

const FORMS = { text: "", escaped: "binary, escaped", decoded: "decoded", withheld: "" };
/** @type {Record<string, string>} */
const TONES = { create: "healthy", delete: "critical", "+": "healthy", "-": "critical" };

/** @type {(title: string, shown: import("./api.js").Shown, isOpen: boolean) => HTMLElement} */
const block = (title, { form, text }, isOpen) =>
  h("details", { open: isOpen }, h("summary", "", title, FORMS[form] && ` (${FORMS[form]})`), h("pre", { tabIndex: 0 }, text));

/** @type {(value: Value | null, title: string, isOpen: boolean) => Child[]} */
const blocks = (value, title, isOpen) => [value?.shown && block(title, value.shown, isOpen), value?.stored && block("As stored", value.stored, false)];

/**
 * A card that can read its content again, with values and then with Secrets. Neither is part of the page's address.
 * @param {string} title
 * @param {Child} note
 * @param {AbortSignal} signal
 * @param {(show: string) => Promise<{content: Child[], values: (Value | null)[]}>} read
 */
function onRequest(title, note, signal, read) {
  const [body, id] = [h("div", ""), `show ${title}`];
  /** @param {string} show */
  async function load(show) {
    fill(body, button(id, "Loading…", () => {}));
    try {
      const { content, values } = await read(show);
      const toggle = values.some(Boolean) && button(id, show ? "Hide" : `Show ${title === "Value" ? "value" : "values"}`, () => load(show ? "" : "values"));
      const reveal = button(`reveal ${title}`, "Reveal the Secret", () => load("secrets"));
      const warning = h("div", "confirm", h("p", "", "This is a Secret. Anyone who sees your screen will be able to read it."), reveal);
      fill(body, toggle && h("div", "body", toggle, values.some((value) => value?.hidesSecret) && warning), ...content, readAt());
    } catch (error) {
      if (!signal.aborted) fill(body, failed(error));
    }
  }
  void load("");
  return card(title, note, body);
}

/** @type {(point: import("./api.js").Point) => string} */
const describe = ({ revision, time }) => `${revision}${time === null ? "" : ` (${date(time)})`}`;

/** @type {(history: History, place: URLSearchParams, go: Go) => HTMLElement} */
function period({ after, through, gaps, lackOfBackup }, place, go) {
  const isCut = after.revision !== "1";
  const reason = lackOfBackup ?? (place.has("backup") && "the backup that can be read begins later");
  return h(
    "div",
    "body muted",
    h("p", "", `This covers the changes after revision ${describe(after)} and through ${describe(through)}.`),
    isCut && h("p", "", `Earlier ones are compacted${reason ? `, and ${reason}` : ""}.`),
    ...gaps.map((gap) => h("p", "", `Gap: ${gap}.`)),
    isCut && !reason && h("button", { type: "button", onclick: () => go({ backup: ["1"] }) }, "Search the backup"),
  );
}

/** @param {import("./api.js").Change} change */
function entry({ revision, time, operation, manager, value, diff }) {
  const facts = [`revision ${revision}`, time !== null && date(time), manager && `by ${manager}`, value ? size(value.bytes) : "the value is compacted"];
  const mark = (/** @type {string} */ line) => h("span", TONES[line.charAt(0)] ?? "", line, line.endsWith("\r") && h("span", "return"), "\n");
  const lines = diff && h("pre", { className: "diff", tabIndex: 0 }, ...diff.map(mark));
  const head = h("p", "", pill(TONES[operation] ?? "neutral", operation), " ", facts.filter(Boolean).join(" · "));
  return h("li", "", head, lines, ...blocks(value, operation === "delete" ? "Deleted value" : "Value", !diff));
}

/** @type {(key: string, signal: AbortSignal) => HTMLElement} */
export const valueCard = (key, signal) =>
  onRequest("Value", keyName(key), signal, async (show) => {
    const { value, isCurrent } = await get("value", { key, show }, signal);
    const facts = value ? `Revision ${value.revision} · version ${value.version} · ${size(value.bytes)}` : "The key does not exist now.";
    return { content: [staleness(isCurrent), h("div", "body", h("p", "", facts), ...blocks(value, "Value", true))], values: [value] };
  });

/**
 * The parameters `through` are the last revision of each page that was opened.
 * @type {(key: string, place: URLSearchParams, go: Go, signal: AbortSignal) => HTMLElement}
 */
export const historyCard = (key, place, go, signal) =>
  onRequest("History", "Newest first", signal, async (show) => {
    const ends = place.getAll("through");
    const history = await get("history", { key, show, through: ends.at(-1) ?? "", backup: place.get("backup") ?? "" }, signal);
    const { changes, older } = history;
    const last = changes.at(-1);
    const pager = h(
      "div",
      "pager",
      h("span", "", older > 0 && `${number(older)} older`),
      button("newer", "Newer", ends.length > 0 && (() => go({ through: ends.slice(0, -1) }))),
      button("older", "Older", last && older ? () => go({ through: [...ends, String(BigInt(last.revision) - 1n)] }) : false),
    );
    const list = last ? h("ol", "changes", ...changes.map(entry)) : empty("No changes", "The key has none in this period.");
    return { content: [staleness(history.isCurrent), list, older + ends.length > 0 && pager, period(history, place, go)], values: changes.map(({ value }) => value) };
  });

/** @type {(prefix: string, place: URLSearchParams, go: Go, link: (key: string) => HTMLElement, signal: AbortSignal) => HTMLElement} */
export function deletions(prefix, place, go, link, signal) {
  const body = h("div", "", loading());
  get("deletions", { key: prefix, backup: place.get("backup") ?? "" }, signal).then(
    (history) => {
      const rows = history.changes.map(({ key, revision, time }) => [link(key), revision, time === null ? "–" : date(time)]);
      const list = rows.length ? table(["Key", ">Revision", "Time"], rows) : empty("No deletions", "No such key was deleted in this period.");
      const rest = history.older > 0 && h("p", "body", `There are ${number(history.older)} earlier ones. Give a longer prefix, or use etcdctl history.`);
      return fill(body, staleness(history.isCurrent), list, rest, period(history, place, go), readAt());
    },
    (error) => signal.aborted || fill(body, failed(error)),
  );
  return body;
}
