// Live and history bytes by prefix.

import { get } from "./api.js";
import { bar, card, empty, failed, fill, h, keyName, loading, number, prefixLink, size, staleness, table, tile } from "./ui.js";

/** @typedef {import("./api.js").SpaceRow} SpaceRow */

const ROWS = 100;

/** @type {(row: SpaceRow) => number} */
const stored = (row) => row.liveBytes + row.historyBytes;

/** @type {(rows: SpaceRow[]) => SpaceRow} */
const total = (rows) => {
  const sum = (/** @type {"keys" | "liveBytes" | "historyBytes"} */ field) => rows.reduce((all, row) => all + row[field], 0);
  return { name: "", keys: sum("keys"), liveBytes: sum("liveBytes"), historyBytes: sum("historyBytes") };
};

/** The fullest quota that covers a prefix or lies within it. @param {SpaceRow} row */
function quota({ quotaPermille }) {
  if (typeof quotaPermille !== "number") return h("span", "muted", "–");
  const percent = Math.round(quotaPermille / 10);
  return h("span", percent >= 100 ? "pill critical" : percent >= 80 ? "pill warning" : "", `${percent}%`);
}

/**
 * @param {import("./api.js").Space} sizes
 * @param {string} prefix
 */
function content(sizes, prefix) {
  const [all, rest] = [total([...sizes.rows, sizes.other]), total([...sizes.rows.slice(ROWS), sizes.other])];
  if (stored(all) === 0) return [h("div", "card", empty("No data", prefix ? "No key has this prefix." : "The cluster has no keys yet."))];
  const largest = Math.max(...[...sizes.rows, rest].map(stored));
  /** @type {(row: SpaceRow, name: HTMLElement) => import("./ui.js").Child[]} */
  const cells = (row, name) => [name, bar([row.liveBytes / largest, row.historyBytes / largest]), number(row.keys), size(row.liveBytes), size(row.historyBytes), quota(row)];
  const rows = sizes.rows.slice(0, ROWS).map((row) => cells(row, prefixLink(prefix ? "keys" : "space", row.name)));
  if (stored(rest) > 0) rows.push(cells(rest, h("span", "muted", "Other prefixes")));
  const legend = h("span", "", h("i", "swatch"), "Live\u2003", h("i", "swatch second"), "History");
  return [
    h(
      "div",
      "tiles",
      tile("Keys", number(all.keys), "at the current revision"),
      tile("Live", size(all.liveBytes), "keys and values"),
      tile("History", size(all.historyBytes), "older versions, until a compaction"),
    ),
    card("Largest prefixes", legend, table(["Prefix", "Size", ">Keys", ">Live", ">History", ">Quota"], rows)),
  ];
}

/** @type {(root: HTMLElement, parameters: URLSearchParams) => import("./ui.js").View} */
export function space(root, parameters) {
  const prefix = parameters.get("prefix") ?? "";
  const body = h("div", "stack", h("div", "card", loading()));
  const path = prefix && h("div", "toolbar", h("a", { href: "#space" }, "All prefixes"), h("span", "muted", "›"), keyName(prefix));
  fill(root, path, body);
  return {
    update() {
      get("space", { prefix }).then(
        (found) => fill(body, staleness(found.isCurrent), ...content(found, prefix)),
        (error) => fill(body, h("div", "card", failed(error))),
      );
    },
  };
}
