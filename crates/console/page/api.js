// The console's JSON. `src/routes.rs` and `crates/etcdctl/src/past/page.rs` produce it,
// and `proto/quorate.proto` explains the fields of a report.

/**
 * @typedef {"healthy" | "warning" | "critical"} Severity
 * @typedef {{id: string, severity: Severity, member: string, evidence: string, advice: string}} Finding
 * @typedef {{name: string, id: string, role: string, state: string, version: string, lag: number | null,
 *   quorateVersion: string | null,
 *   roundTripMs: number | null, databaseBytes: number | null, quotaBytes: number | null}} Member
 * @typedef {{severity: Severity, summary: string, members: Member[], findings: Finding[], unchecked: string[]}} Diagnosis
 * @typedef {{stage: string, count: number, p50Us: number, p99Us: number, maxUs: number}} StageTime
 * @typedef {{ageMs: number, durationMs: number, stages: StageTime[], reads: number, writes: number, errors: number,
 *   prefixes: {name: string, requests: number}[]}} Interval
 * @typedef {{ageMs: number, term: number, leader: string, previousLeader: string, cause: string, durationMs: number}} Election
 * @typedef {{ageMs: number, method: string, key: string, address: string, durationUs: number, responseBytes: number}} SlowRequest
 * @typedef {{target: string, history: string, isUploader: boolean, restorableRevision: number, behindSeconds: number, error: string,
 *   snapshotTimeSeconds: number, snapshotRevision: number, oldestSnapshotTimeSeconds: number, oldestSnapshotRevision: number}} Backup
 * @typedef {{ageMs: number, kind: string, detail: string}} MemberEvent
 * @typedef {{id: string, uptimeMs: number, members: {id: string, name: string}[], intervals: Interval[], elections: Election[],
 *   events: MemberEvent[], slowest: SlowRequest[], backup: Backup | null}} Report
 * @typedef {{used: number, limit: number | null} | null} Use
 * @typedef {{to: string, roundTripMs: number | null, error: string | null}} Link
 * @typedef {{id: string, clientUrls: string[], peerUrls: string[], zone: string | null, uptimeSeconds: number | null,
 *   cpuCores: number | null, memory: Use, dataDisk: Use, walDisk: Use, descriptors: Use, watchers: number | null,
 *   repairedSecondsAgo: number | null, links: Link[]}} Details
 * @typedef {{member: string, flag: string, expirySeconds: number, issuer: string | null}} Certificate
 * @typedef {{id: string, endpoint: string | null, diagnosis: Diagnosis, details: Details[], certificates: Certificate[], reports: Report[],
 *   isRedacted: boolean, isQuick: boolean, time: number}} Cluster
 * @typedef {{name: string, keys: number, liveBytes: number, historyBytes: number, quotaPermille?: number | null}} SpaceRow
 * @typedef {{rows: SpaceRow[], other: SpaceRow, isCurrent: boolean}} Space
 * @typedef {{key: string, revision: string, lease: string}} Key
 * @typedef {{keys: Key[], remaining: number, next: string | null, isCurrent: boolean}} KeyPage
 * @typedef {{form: "text" | "escaped" | "decoded" | "withheld", text: string}} Shown
 * @typedef {{revision: string, version: number, bytes: number, shown?: Shown, stored?: Shown | null, hidesSecret?: boolean}} Value
 * @typedef {{key: string, revision: string, time: number | null, operation: string, manager: string | null, value: Value | null,
 *   diff: string[] | null}} Change
 * @typedef {{revision: string, time: number | null}} Point
 * @typedef {{changes: Change[], older: number, after: Point, through: Point, gaps: string[], lackOfBackup: string | null,
 *   isCurrent: boolean}} History
 * @typedef {{name: string, readsPerSecond: number, writesPerSecond: number, errorsPerSecond: number, responseBytesPerSecond: number,
 *   watchBytesPerSecond: number, watchers: number}} Client
 * @typedef {{cluster: Omit<Cluster, "time">, space: Space, keys: KeyPage, history: History, deletions: History,
 *   value: {value: Value | null, isCurrent: boolean}, clients: {rows: Client[], uncounted: string[]}}} Routes
 */

export class Failure extends Error {
  /**
   * @param {number} status The HTTP status; 0 if etcdctl did not respond.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @template {keyof Routes} R
 * @param {R} route
 * @param {Record<string, string>} parameters
 * @param {AbortSignal | null} signal
 * @returns {Promise<Routes[R]>}
 */
export async function get(route, parameters = {}, signal = null) {
  const response = await fetch(`api/${route}?${new URLSearchParams(parameters)}`, { signal }).catch(() => {
    throw new Failure(0, "etcdctl console does not respond. If it was stopped, start it again and open its new URL.");
  });
  if (!response.ok) throw new Failure(response.status, await response.text());
  return response.json();
}

/**
 * Earlier reports still name a member that was removed.
 * @param {Cluster} cluster
 * @param {string} id
 */
export function nameOf(cluster, id) {
  const known = [...cluster.diagnosis.members, ...cluster.reports.flatMap((report) => report.members)];
  return known.find((member) => member.id === id)?.name || id;
}

const MIN_INTERVAL_MS = 2000;

/**
 * A member's interval at an age. The open interval counts once it is long enough to give a rate.
 * @param {Report} report
 * @param {number} ageMs
 */
export function intervalAt(report, ageMs) {
  const usable = report.intervals.filter((interval, n, all) => interval.durationMs >= MIN_INTERVAL_MS || n < all.length - 1 || n === 0);
  const found = usable.find((interval) => interval.ageMs <= ageMs) ?? usable.at(-1);
  return found && found.ageMs - MIN_INTERVAL_MS <= ageMs && ageMs <= found.ageMs + found.durationMs ? found : undefined;
}

/** @typedef {"p50Us" | "p99Us" | "maxUs"} Statistic */

/**
 * A member's time in a stage, in milliseconds.
 * @param {Report} report
 * @param {number} ageMs
 * @param {string} stage
 * @param {Statistic} statistic
 */
export function timeAt(report, ageMs, stage, statistic) {
  const time = intervalAt(report, ageMs)?.stages.find((other) => other.stage === stage);
  return time ? time[statistic] / 1000 : null;
}

/**
 * The sum of the members' rates per second at an age, or null if none has a record of it.
 * @param {Cluster} cluster
 * @param {number} ageMs
 * @param {(interval: Interval) => number} count
 */
export function rateAt(cluster, ageMs, count) {
  const intervals = cluster.reports.flatMap((report) => intervalAt(report, ageMs) ?? []);
  return intervals.length ? intervals.reduce((sum, interval) => sum + (count(interval) * 1000) / Math.max(interval.durationMs, 1), 0) : null;
}

/**
 * How far back the records reach, up to a limit.
 * @param {Cluster} cluster
 * @param {number} limitMs
 */
export function recordedMs(cluster, limitMs) {
  const oldest = cluster.reports.flatMap((report) => report.intervals.slice(0, 1));
  return Math.min(limitMs, Math.max(60_000, ...oldest.map((interval) => interval.ageMs + interval.durationMs)));
}

/**
 * One election per term, newest first, as the member that knew most about it saw it.
 * @param {Cluster} cluster
 */
export function elections(cluster) {
  const unknown = (/** @type {Election} */ election) => Number(election.cause === "higher-term") + 2 * Number(!election.previousLeader);
  const all = cluster.reports.flatMap((report) => report.elections).toSorted((a, b) => b.term - a.term || unknown(a) - unknown(b));
  return all.filter((election, n) => election.term !== all[n - 1]?.term);
}
