// The window within which the continuous backup can restore the cluster.

import { nameOf } from "./api.js";
import { state } from "./members.js";
import { card, date, duration, empty, fill, h, noRecords, number, pill, prose, table, tile } from "./ui.js";

/**
 * @typedef {import("./api.js").Cluster} Cluster
 * @typedef {{member: string, status: import("./api.js").Backup}} Copy
 */

/** The threshold of the alert EtcdBackupBehind. */
const MAX_BEHIND_SECONDS = 60;

/**
 * @param {Cluster} cluster
 * @param {import("./api.js").Backup} status
 * @param {boolean} isFailing
 */
function restorable(cluster, status, isFailing) {
  const [from, to] = [status.oldestSnapshotTimeSeconds * 1000, cluster.time - status.behindSeconds * 1000];
  /** @type {(time: number, revision: number) => HTMLElement} */
  const end = (time, revision) => h("span", "", h("strong", "", date(time)), `revision ${revision}`);
  return [
    h(
      "div",
      "tiles",
      tile("Window", duration(Math.max(to - from, 1000)), "from the oldest snapshot"),
      tile("Behind", `${number(status.behindSeconds)} s`, "age of the oldest write that may be missing"),
      tile("Last snapshot", `${duration(Math.max(cluster.time - status.snapshotTimeSeconds * 1000, 1000))} ago`, `revision ${status.snapshotRevision}`),
    ),
    card(
      "Restorable window",
      h("span", "mono", `${status.target}/${status.history}`),
      h(
        "div",
        "body",
        h("div", `window ${isFailing || status.behindSeconds > MAX_BEHIND_SECONDS ? "warning" : "healthy"}`),
        h("div", "axis", end(from, status.oldestSnapshotRevision), end(to, status.restorableRevision)),
      ),
      h("p", "body muted", ...prose("Members vouch for the part after the last snapshot. `etcdutl backup verify` checks all of it.")),
    ),
  ];
}

/**
 * @param {Cluster} cluster
 * @param {Copy[]} copies Of one target.
 */
function target(cluster, copies) {
  const best = copies.filter(({ status }) => status.restorableRevision > 0).toSorted((a, b) => a.status.behindSeconds - b.status.behindSeconds)[0];
  const rows = copies.map(({ member, status }) => [
    h("strong", "", member),
    pill(status.isUploader ? "accent" : "neutral", status.isUploader ? "uploader" : "standby"),
    status.restorableRevision ? String(status.restorableRevision) : "–",
    `${number(status.behindSeconds)} s`,
    status.error || h("span", "muted", "None"),
  ]);
  const hasReport = (/** @type {string} */ id) => cluster.reports.some((report) => report.id === id && report.uptimeMs);
  for (const member of cluster.diagnosis.members.filter(({ id }) => !hasReport(id))) {
    rows.push([h("strong", "", member.name), state(cluster, member), "–", "–", "It sends no report."]);
  }
  const none = h("div", "card", empty("Nothing is known to be restorable", "No member can vouch for a restore point at this target.", "critical"));
  const members = card("Members", copies[0]?.status.target, table(["Member", "Role", ">Restorable revision", ">Behind", "Error"], rows));
  return [...(best ? restorable(cluster, best.status, copies.every(({ status }) => status.error)) : [none]), members];
}

/** @type {(root: HTMLElement) => import("./ui.js").View} */
export const backup = (root) => ({
  update(cluster) {
    const copies = cluster.reports.flatMap(({ id, backup: status }) => (status ? { member: nameOf(cluster, id), status } : []));
    copies.sort((a, b) => a.member.localeCompare(b.member));
    const targets = [...new Set(copies.map(({ status }) => status.target))];
    const none = empty("No continuous backup", "Start the members with `--backup-to=URL` to be able to restore any point in time.");
    const sections = targets.flatMap((url) => target(cluster, copies.filter(({ status }) => status.target === url)));
    fill(root, ...(sections.length ? sections : [h("div", "card", cluster.reports.some(({ uptimeMs }) => uptimeMs) ? none : noRecords(cluster))]));
  },
});
