// Throughput, errors, the clients' latency, the time in each stage, elections and the slowest requests.

import { elections, nameOf, rateAt, timeAt } from "./api.js";
import { Chart, Throughput, zoom } from "./charts.js";
import { RANGES, card, choice, chosen, clock, duration, empty, fill, h, noRecords, number, size, table } from "./ui.js";

/** @typedef {import("./api.js").Cluster} Cluster */

/** @type {[string, string, string][]} */
const STAGES = [
  ["read", "Read latency", "From a request's arrival to its response"],
  ["write", "Write latency", "From a request's arrival to its response"],
  ["queue", "1. Queue", "Waiting for admission to the Raft log"],
  ["fsync", "2. WAL fsync", "Writing and syncing the WAL"],
  ["quorum", "3. Quorum", "From append to commit; includes the fsync"],
  ["apply", "4. Apply", "From commit to applied"],
  ["send", "5. Send", "Handing the response to its connection"],
  ["commit", "Database commit", "In the background"],
  ["scheduling", "CPU scheduling", "How late a sleeping thread wakes"],
];
const SLOWEST = 15;

/** @typedef {import("./api.js").Statistic} Statistic */

/** @type {[string, Statistic][]} */
const STATISTICS = [["Median", "p50Us"], ["p99", "p99Us"], ["Maximum", "maxUs"]];

/** @type {Statistic} */
let statistic = chosen("Statistic", STATISTICS, "p99Us");
let rangeMs = chosen("Period", RANGES, 900_000);

/** @param {Cluster} cluster */
function electionList(cluster) {
  const rows = elections(cluster).map((election) => [
    clock(cluster.time - election.ageMs),
    String(election.term),
    election.cause.replace("-", " "),
    [election.previousLeader, election.leader].filter(Boolean).map((id) => nameOf(cluster, id)).join(" → "),
    election.cause === "higher-term" ? "–" : duration(Math.max(election.durationMs, 1)),
  ]);
  const none = empty("No elections", "The leader has not changed.");
  return card("Elections", "Last hour", rows.length ? table(["Time", ">Term", "Cause", "Leader", ">Duration"], rows) : none);
}

/** @param {Cluster} cluster */
function slowest(cluster) {
  const all = cluster.reports.flatMap((report) => report.slowest.map((request) => ({ request, member: nameOf(cluster, report.id) })));
  const recent = all.filter(({ request }) => request.ageMs <= rangeMs).toSorted((a, b) => b.request.durationUs - a.request.durationUs);
  const rows = recent.slice(0, SLOWEST).map(({ request, member }) => [
    clock(cluster.time - request.ageMs),
    member,
    request.method,
    h("span", "mono", request.key || "–"),
    h("span", "mono", request.address || "–"),
    size(request.responseBytes),
    duration(request.durationUs / 1000),
  ]);
  const headings = ["Time", "Member", "Method", "Key", "Client", ">Response", ">Duration"];
  const note = cluster.isRedacted ? "Keys and clients need a client URL and the root role" : "Of each member's 128 slowest in the last hour";
  return card("Slowest requests", note, rows.length ? table(headings, rows) : empty("No slow requests", "None over 10 ms was kept for this period."));
}

/** @type {(root: HTMLElement) => import("./ui.js").View} */
export function latency(root) {
  /** @type {Cluster | undefined} */
  let shown;
  const [throughput, errors] = [new Throughput(), new Chart("Errors", number)];
  const stages = STAGES.map(([stage, title, note]) => ({ stage, title, note, chart: new Chart(title, duration) }));
  const [lists, absent] = [h("div", "stack"), h("div", "card")];
  const toolbar = h(
    "div",
    "toolbar",
    choice("Period", RANGES, rangeMs, (value) => {
      rangeMs = value;
      zoom();
      if (shown) update(shown);
    }),
    choice("Statistic", STATISTICS, statistic, (value) => {
      statistic = value;
      if (shown) update(shown);
    }),
    h("span", "muted hint", "Drag across a chart to zoom."),
  );
  const charts = stages.map(({ title, note, chart }) => card(title, note, chart.element));
  const rates = [card("Throughput", "Requests per second", throughput.element), card("Errors", "Failed requests per second", errors.element)];
  const content = h("div", "stack", toolbar, h("div", "grid", ...rates, ...charts), lists);
  fill(root, content, absent);

  /** @param {Cluster} cluster */
  function update(cluster) {
    shown = cluster;
    content.hidden = cluster.reports.length === 0;
    absent.hidden = !content.hidden;
    fill(absent, noRecords(cluster));
    throughput.update(cluster, rangeMs);
    /** @type {(at: (report: import("./api.js").Report, ageMs: number) => number | null) => import("./charts.js").Line[]} */
    const perMember = (at) =>
      cluster.reports
        .map((report) => ({ label: nameOf(cluster, report.id), at: (/** @type {number} */ age) => at(report, age) }))
        .toSorted((a, b) => a.label.localeCompare(b.label));
    errors.show(cluster, rangeMs, perMember((report, age) => rateAt({ ...cluster, reports: [report] }, age, (interval) => interval.errors)));
    for (const { stage, chart } of stages) chart.show(cluster, rangeMs, perMember((report, age) => timeAt(report, age, stage, statistic)));
    fill(lists, electionList(cluster), slowest(cluster));
  }
  return { update, close: () => [throughput, errors, ...stages.map(({ chart }) => chart)].forEach((chart) => chart.close()) };
}
