// A heat map of requests by prefix over time.

import { recordedMs } from "./api.js";
import { RANGES, card, choice, clock, empty, fill, h, link, noRecords, number } from "./ui.js";

/** @typedef {import("./api.js").Cluster} Cluster */

const COLUMNS = 60;
const ROWS = 24;

let rangeMs = 900_000;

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
  const all = [...rows].map(([name, row]) => ({ name, row: row.toReversed(), mean: row.reduce((sum, rate) => sum + rate) / COLUMNS }));
  return all.toSorted((a, b) => b.mean - a.mean).slice(0, ROWS);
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
  const lines = rows.flatMap(({ name, row, mean }) => [
    h("a", { className: "mono", id: `prefix ${name}`, href: link("space", name), title: name }, name || "(no prefix)"),
    h("div", { className: "cells", role: "img", ariaLabel: `At most ${number(Math.max(...row))} per second` }, ...row.map(cell)),
    h("span", "rate", number(mean)),
  ]);
  const head = [h("span", "muted", "Prefix"), h("span", "muted", `Strongest color: ${number(peak)} per second`), h("span", "muted rate", "Mean")];
  const axis = h("div", "axis", ...[0, 0.25, 0.5, 0.75, 1].map((share) => h("span", "", time(share))));
  return h("div", "body scroll", h("div", "heat", ...head, ...lines, axis));
}

/** @type {(root: HTMLElement) => import("./ui.js").View} */
export function traffic(root) {
  /** @type {Cluster | undefined} */
  let shown;
  const map = h("div", "");
  const period = choice("Period", RANGES, rangeMs, (value) => {
    rangeMs = value;
    if (shown) fill(map, heatMap(shown));
  });
  fill(root, h("div", "toolbar", period), card("Requests by prefix", "Reads and writes per second, all members", map));
  return { update: (cluster) => fill(map, heatMap((shown = cluster))) };
}
