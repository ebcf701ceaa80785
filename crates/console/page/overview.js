// The verdict, the findings and the members.

import { elections, intervalAt, rateAt } from "./api.js";
import { Throughput } from "./charts.js";
import { bar, card, duration, empty, fill, h, number, pill, prose, size, table, tile } from "./ui.js";

/** @typedef {import("./api.js").Cluster} Cluster */

/** @param {Cluster} cluster */
function verdict({ diagnosis, isQuick }) {
  const isPending = isQuick && diagnosis.severity === "healthy";
  const title = isPending ? "Examining…" : diagnosis.severity;
  return h("section", `card verdict ${isPending ? "neutral" : diagnosis.severity}`, h("h2", "", title), h("p", "", diagnosis.summary));
}

/** @param {Cluster} cluster */
function tiles(cluster) {
  const rate = (/** @type {"reads" | "writes"} */ kind) => number(rateAt(cluster, 0, (interval) => interval[kind]) ?? 0);
  const fsyncs = cluster.reports.flatMap((report) => intervalAt(report, 0)?.stages.filter((time) => time.stage === "fsync") ?? []);
  const changes = elections(cluster).filter((election) => election.previousLeader);
  return h(
    "div",
    "tiles",
    tile("Reads", rate("reads"), "per second"),
    tile("Writes", rate("writes"), "per second"),
    tile("WAL fsync", fsyncs.length ? duration(Math.max(...fsyncs.map((time) => time.p99Us)) / 1000) : "–", "p99 of the slowest member"),
    tile("Leader changes", String(changes.length), changes[0] ? `last one ${duration(changes[0].ageMs)} ago` : "in the last hour"),
  );
}

/**
 * @param {Cluster} cluster
 * @param {boolean} showsUnchecked
 */
function findings({ diagnosis, isQuick }, showsUnchecked) {
  const items = diagnosis.findings.map((finding) =>
    h(
      "li",
      "",
      pill(finding.severity, finding.severity),
      h("h3", "", finding.id.replaceAll("-", " ").replace(/cpu|url/, (word) => word.toUpperCase()), finding.member && ` · ${finding.member}`),
      h("p", "", finding.evidence),
      h("p", "muted", "Next: ", ...prose(finding.advice)),
    ),
  );
  const gaps = isQuick ? [] : diagnosis.unchecked;
  const none = isQuick ? "Watching the cluster for two seconds." : "None. Every check that could run has passed.";
  return card(
    "Findings",
    items.length > 1 && "Root cause first",
    items.length ? h("ol", "findings", ...items) : h("p", "body muted", none),
    gaps.length > 0 &&
      h("details", { open: showsUnchecked }, h("summary", { id: "unchecked" }, `Not checked (${gaps.length})`), h("ul", "", ...gaps.map((gap) => h("li", "", gap)))),
  );
}

/** @param {import("./api.js").Member} member */
function database({ databaseBytes, quotaBytes }) {
  if (databaseBytes === null || quotaBytes === null) return databaseBytes === null ? "–" : size(databaseBytes);
  const share = databaseBytes / quotaBytes;
  return h("div", "", bar([share], share >= 0.8 ? "warning" : ""), h("small", "", `${size(databaseBytes)} of ${size(quotaBytes)}`));
}

/** @param {Cluster} cluster */
function members({ diagnosis }) {
  const rows = diagnosis.members.map((member) => [
    h("div", "", h("strong", "", member.name), h("small", "mono", member.id)),
    pill(member.role === "leader" ? "accent" : "neutral", member.role),
    pill(member.state === "up" ? "healthy" : member.state.startsWith("up") ? "neutral" : "critical", member.state),
    member.lag === null ? "–" : number(member.lag),
    member.roundTripMs === null ? "–" : duration(member.roundTripMs),
    database(member),
    member.quorateVersion ? `Quorate ${member.quorateVersion}` : member.version || "–",
  ]);
  const headings = ["Member", "Role", "State", ">Lag (entries)", ">RTT from leader", "Database", "Version"];
  return card("Members", null, rows.length ? table(headings, rows) : empty("No member responds", "The console keeps trying."));
}

/** @type {(root: HTMLElement) => import("./ui.js").View} */
export function overview(root) {
  const chart = new Throughput();
  const [summary, throughput] = [h("div", "stack"), card("Throughput", "Requests per second, all members", chart.element)];
  fill(root, summary, throughput);
  return {
    update(cluster) {
      const hasRecords = cluster.reports.length > 0;
      fill(summary, verdict(cluster), hasRecords && tiles(cluster), findings(cluster, summary.querySelector("details")?.open ?? false), members(cluster));
      throughput.hidden = !hasRecords;
      chart.update(cluster, 900_000);
    },
    close: () => chart.close(),
  };
}
