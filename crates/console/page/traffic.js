// A heat map of requests by prefix over time, and the clients that send them.

import { get, rateAt, recordedMs } from "./api.js";
import { RANGES, card, choice, chosen, clock, empty, failed, fill, h, keyName, loading, noRecords, number, prefixLink, size, table } from "./ui.js";

/** @typedef {import("./api.js").Cluster} Cluster */

const COLUMNS = 60;
const ROWS = 24;

/** @type {[string, string][]} */
const GROUPINGS = [["Address", "address"], ["User", "user"]];

let rangeMs = chosen("Traffic period", RANGES, 900_000);
let grouping = chosen("Group clients by", GROUPINGS, "address");

/**
 * Each prefix's requests per second in each column, oldest first. An interval is spread over the columns that it overlaps.
 * @param {Cluster} cluster
 * @param {number} stepMs
 */
function rates(cluster, stepMs) {
  /** @type {Map<string, number[]>} */
  const rows = new Map();
  for (const { ageMs, durationMs, prefixes } of cluster.reports.flatMap((report) => report.intervals)) {
    for (let column = Math.floor(ageMs / stepMs); column < COLUMNS && column * stepMs < ageMs + durationMs; column++) {
      const overlap = Math.min((column + 1) * stepMs, ageMs + durationMs) - Math.max(column * stepMs, ageMs);
      for (const { name, requests } of prefixes) {
        const row = rows.get(name) ?? Array.from({ length: COLUMNS }, () => 0);
        row[column] = (row[column] ?? 0) + (((requests * overlap) / Math.max(durationMs, 1)) * 1000) / stepMs;
        rows.set(name, row);
      }
    }
  }
  const now = (/** @type {string} */ name) => rateAt(cluster, 0, ({ prefixes }) => prefixes.find((other) => other.name === name)?.requests ?? 0) ?? 0;
  const all = [...rows].map(([name, row]) => ({ name, row: row.toReversed(), now: now(name), mean: row.reduce((sum, rate) => sum + rate) / COLUMNS }));
  return all.toSorted((a, b) => b.now - a.now || b.mean - a.mean).slice(0, ROWS);
}

/** @param {Cluster} cluster */
function heatMap(cluster) {
  if (cluster.reports.length === 0) return noRecords(cluster);
  const spanMs = recordedMs(cluster, rangeMs);
  const rows = rates(cluster, spanMs / COLUMNS);
  if (rows.length === 0) {
    return cluster.isRedacted
      ? empty("Key names are hidden", "They need a client URL, and the root role if authentication is on.")
      : empty("No requests", "No client has read or written a key in this period.");
  }
  const peak = Math.max(...rows.flatMap(({ row }) => row));
  const time = (/** @type {number} */ share) => clock(cluster.time - (1 - share) * spanMs);
  /** @type {(rate: number, column: number) => HTMLElement} */
  const cell = (rate, column) => {
    const element = h("i", { title: `${time(column / COLUMNS)}: ${number(rate)} per second` });
    // The square root keeps quiet prefixes visible.
    element.style.setProperty("--level", `${100 * Math.sqrt(rate / peak)}%`);
    return element;
  };
  const lines = rows.flatMap(({ name, row, now }) => [
    Object.assign(prefixLink("traffic", name), { title: name }),
    h("div", { className: "cells", role: "img", ariaLabel: `At most ${number(Math.max(...row))} per second` }, ...row.map(cell)),
    h("span", "rate", number(now)),
  ]);
  const head = [h("span", "muted", "Prefix"), h("span", "muted", `Strongest color: ${number(peak)} per second`), h("span", "muted rate", "Now")];
  const axis = h("div", "axis", ...[0, 0.25, 0.5, 0.75, 1].map((share) => h("span", "", time(share))));
  return h("div", "body scroll", h("div", "heat", ...head, ...lines, axis));
}

/** @param {import("./api.js").Routes["clients"]} sample */
function clientList({ rows, uncounted }) {
  const cells = rows.map((row) => [
    h("span", "mono", row.name),
    ...[row.readsPerSecond, row.writesPerSecond, row.errorsPerSecond].map(number),
    size(row.responseBytesPerSecond + row.watchBytesPerSecond),
    number(row.watchers),
  ]);
  return [
    rows.length ? table(["Client", ">Reads", ">Writes", ">Errors", ">Sent to it", ">Watchers"], cells) : empty("No clients", "None is active now."),
    ...uncounted.map((reason) => h("p", "body muted", `Not counted: ${reason}`)),
  ];
}

/** @type {(root: HTMLElement, parameters: URLSearchParams) => import("./ui.js").View} */
export function traffic(root, parameters) {
  /** @type {Cluster | undefined} */
  let shown;
  const [prefix, map, clients] = [parameters.get("prefix") ?? "", h("div", ""), h("div", "", loading())];
  const period = choice("Traffic period", RANGES, rangeMs, (value) => {
    rangeMs = value;
    if (shown) fill(map, heatMap(shown));
  });
  function sample() {
    const by = grouping;
    get("clients", { by, prefix }).then(
      (found) => by === grouping && fill(clients, ...clientList(found)),
      (error) => fill(clients, failed(error)),
    );
  }
  const groups = choice("Group clients by", GROUPINGS, grouping, (value) => {
    grouping = value;
    fill(clients, loading());
    sample();
  });
  const scope = prefix && h("span", "", keyName(prefix), " · ", h("a", { href: "#traffic" }, "All prefixes"));
  const clientCard = card("Clients", "Per second, in the last two seconds", h("div", "body toolbar", groups, scope), clients);
  fill(root, h("div", "toolbar", period), card("Requests by prefix", "Per second, all members. Select a prefix to see its clients.", map), clientCard);
  if (prefix) clientCard.scrollIntoView({ block: "nearest" });
  return {
    update(cluster) {
      fill(map, heatMap((shown = cluster)));
      clientCard.hidden = cluster.reports.length === 0;
      if (!clientCard.hidden) sample();
    },
  };
}
