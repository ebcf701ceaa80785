// The verdict, the findings and the members.

import { elections, rateAt, timeAt } from "./api.js";
import { Throughput } from "./charts.js";
import { memberLink, role, state, usage, version } from "./members.js";
import { card, duration, empty, fill, h, number, pill, prose, size, table, tile } from "./ui.js";

/** @typedef {import("./api.js").Cluster} Cluster */

/** @param {Cluster} cluster */
function verdict({ diagnosis, isQuick }) {
  const isPending = isQuick && diagnosis.severity === "healthy";
  const title = isPending ? "Examining…" : diagnosis.severity;
  return h("section", `card verdict ${isPending ? "neutral" : diagnosis.severity}`, h("h2", "", title), h("p", "", diagnosis.summary));
}

/** @param {Cluster} cluster */
function tiles(cluster) {
  const rate = (/** @type {"reads" | "writes" | "errors"} */ kind) => {
    const sum = rateAt(cluster, 0, (interval) => interval[kind]);
    return sum === null ? "–" : number(sum);
  };
  /** The p99 of the slowest member. @param {string} stage */
  const p99 = (stage) => {
    const times = cluster.reports.flatMap((report) => timeAt(report, 0, stage, "p99Us") ?? []);
    return times.length ? duration(Math.max(...times)) : "–";
  };
  const changes = elections(cluster).filter((election) => election.previousLeader);
  const lastChange = changes[0] ? `last one ${duration(changes[0].ageMs)} ago` : "in the last hour";
  const hasLeader = cluster.diagnosis.members.some((member) => member.role === "leader");
  return h(
    "div",
    "tiles",
    tile("Reads", rate("reads"), `per second, p99 ${p99("read")}`),
    tile("Writes", rate("writes"), `per second, p99 ${p99("write")}`),
    tile("Errors", rate("errors"), "per second"),
    tile("WAL fsync", p99("fsync"), "p99 of the slowest member"),
    tile("Leader changes", String(changes.length), hasLeader ? lastChange : "no leader now"),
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
      finding.severity === "healthy" ? pill("neutral", "note") : pill(finding.severity, finding.severity),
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

/** @param {Cluster} cluster */
function members(cluster) {
  const rows = cluster.diagnosis.members.map((member) => [
    h("div", "", memberLink(member), h("small", "mono nowrap", member.id)),
    role(member),
    state(cluster, member),
    member.lag === null ? "–" : number(member.lag),
    member.roundTripMs === null ? "–" : duration(member.roundTripMs),
    usage(member.databaseBytes === null ? null : { used: member.databaseBytes, limit: member.quotaBytes }, size),
    version(member),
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
