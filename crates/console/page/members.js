// The members with their resources, the links between them, and a page for each.

import { timeAt } from "./api.js";
import { Chart, Throughput } from "./charts.js";
import { eventList } from "./events.js";
import { bar, card, duration, empty, fill, h, number, pill, size, table, tile } from "./ui.js";

/**
 * @typedef {import("./api.js").Cluster} Cluster
 * @typedef {import("./api.js").Member} Member
 * @typedef {import("./api.js").Details} Details
 */

const NEARLY_USED = 0.8;
const RANGE_MS = 3_600_000;

/** @type {(value: number | null | undefined, format: (value: number) => string) => string} */
const known = (value, format) => (typeof value === "number" ? format(value) : "–");
const percent = (/** @type {number} */ cores) => `${number(cores * 100)}%`;
const uptime = (/** @type {number} */ seconds) => duration(Math.max(seconds, 1) * 1000);

/** @param {Member} member */
export const memberLink = ({ id, name }) => h("a", { id: `member ${id}`, className: "name", href: `#members?${new URLSearchParams({ id })}` }, name);

/** Only a member that is up follows anyone. @param {Member} member */
export const role = (member) =>
  pill(member.role === "leader" ? "accent" : "neutral", member.role === "follower" && !member.state.startsWith("up") ? "voter" : member.role);

/** @param {Member} member */
export const version = (member) => (member.quorateVersion ? `Quorate ${member.quorateVersion}` : member.version || "–");

/**
 * The doctor's states that are not critical.
 * @type {Record<string, string>}
 */
const STATE_TONES = { up: "healthy", "up, unfit": "warning", "up, quarantined": "warning", "up, starting": "neutral", "up, stopping": "neutral", "up, not examined": "neutral", unknown: "neutral" };

/**
 * With the time since the others lost contact with it.
 * @param {Cluster} cluster
 * @param {Member} member
 */
export function state(cluster, member) {
  const changes = cluster.reports.flatMap((report) => report.events).filter((event) => event.detail === member.id);
  const [last] = changes.toSorted((a, b) => a.ageMs - b.ageMs);
  const tone = STATE_TONES[member.state] ?? "critical";
  const since = tone === "critical" && last?.kind === "peer-lost" && h("small", "nowrap", `for ${duration(Math.max(last.ageMs, 1000))}`);
  return h("div", "", pill(tone, member.state), since);
}

/**
 * @param {import("./api.js").Use} use
 * @param {(value: number) => string} format
 */
export function usage(use, format) {
  if (!use?.limit) return known(use?.used, format);
  const share = use.used / use.limit;
  return h("div", "", bar([share], share >= NEARLY_USED ? "warning" : ""), h("small", "nowrap", `${format(use.used)} of ${format(use.limit)}`));
}

/** @type {(cluster: Cluster) => {member: Member, details: Details}[]} */
const described = ({ diagnosis, details: all }) =>
  diagnosis.members.flatMap((member) => all.filter(({ id }) => id === member.id).map((details) => ({ member, details })));

/** @param {Cluster} cluster */
function resources(cluster) {
  const rows = described(cluster).map(({ member, details }) => [
    h("div", "", memberLink(member), h("small", "nowrap", details.clientUrls[0])),
    state(cluster, member),
    details.zone ?? "–",
    known(details.uptimeSeconds, uptime),
    known(details.cpuCores, percent),
    usage(details.memory, size),
    usage(details.dataDisk, size),
    usage(details.descriptors, number),
  ]);
  return card("Resources", "CPU in percent of one core", table(["Member", "State", "Zone", ">Uptime", ">CPU", "Memory", "Disk", "Descriptors"], rows));
}

/** @param {Cluster} cluster */
function certificates(cluster) {
  const rows = cluster.certificates.map(({ member, flag, expirySeconds, issuer }) => [
    h("strong", "nowrap", member),
    h("span", "mono nowrap", `--${flag}`),
    h("span", "nowrap", new Date(expirySeconds * 1000).toJSON()?.slice(0, 10) ?? "–"),
    issuer ?? "–",
  ]);
  return rows.length > 0 && card("Certificates", "A CA file shows the CAs in it", table(["Member", "File", "Expires", "Issuer"], rows));
}

/** @param {Cluster} cluster */
function links(cluster) {
  const all = described(cluster);
  /** @type {(from: Details, to: string) => import("./ui.js").Child} */
  const cell = (from, to) => {
    const link = from.links.find((other) => other.to === to);
    if (link?.error) return h("div", "", pill("critical", "down"), h("small", "reason", link.error));
    if (!link) return h("span", "muted", from.id === to ? "" : "unknown");
    return link.roundTripMs === null ? h("span", "muted", "not measured") : h("span", "nowrap", duration(link.roundTripMs));
  };
  const rows = all.map(({ member, details }) => [h("strong", "nowrap", member.name), ...all.map((to) => cell(details, to.member.id))]);
  return card("Links", "Round trip from each member to each other", table(["From", ...all.map(({ member }) => `To ${member.name}`)], rows));
}

/**
 * @param {Cluster} cluster
 * @param {{member: Member, details: Details}} found
 */
function facts(cluster, { member, details }) {
  /** @type {(label: string, use: import("./api.js").Use, format: (value: number) => string, otherwise: string) => HTMLElement} */
  const used = (label, use, format, otherwise) => tile(label, known(use?.used, format), use?.limit ? `of ${format(use.limit)}` : otherwise);
  const urls = (/** @type {string[]} */ list) => h("span", "mono", list.join(", ") || "–");
  /** @type {[string, import("./ui.js").Child][]} */
  const rows = [
    ["State", state(cluster, member)],
    ["Role", role(member)],
    ["Client URLs", urls(details.clientUrls)],
    ["Peer URLs", urls(details.peerUrls)],
    ["Zone", details.zone ?? "–"],
    ["Version", version(member)],
    ["Database", usage(member.databaseBytes === null ? null : { used: member.databaseBytes, limit: member.quotaBytes }, size)],
    ["WAL disk", usage(details.walDisk, size)],
    ["Watchers", known(details.watchers, number)],
  ];
  return [
    card(member.name, h("span", "mono", member.id), h("dl", "facts", ...rows.flatMap(([term, value]) => [h("dt", "", term), h("dd", "", value)]))),
    h(
      "div",
      "tiles",
      tile("Uptime", known(details.uptimeSeconds, uptime), "of its process"),
      tile("CPU", known(details.cpuCores, percent), "of one core"),
      used("Memory", details.memory, size, details.memory ? "no known limit" : "not reported"),
      used("Data disk", details.dataDisk, size, "not reported"),
      used("Descriptors", details.descriptors, number, "not reported"),
    ),
  ];
}

/** @type {(root: HTMLElement, id: string) => import("./ui.js").View} */
function page(root, id) {
  const [summary, history] = [h("div", "stack"), h("div", "stack")];
  const [throughput, latency] = [new Throughput(), new Chart("Latency", duration)];
  const charts = h("div", "grid", card("Requests", "Per second", throughput.element), card("Latency", "p99 of its clients' requests", latency.element));
  fill(root, h("div", "toolbar", h("a", { href: "#members" }, "All members")), summary, charts, history);
  return {
    update(cluster) {
      const found = described(cluster).find(({ member }) => member.id === id);
      fill(summary, ...(found ? facts(cluster, found) : [h("div", "card", empty("No such member", "It is not in the member list."))]));
      const report = cluster.reports.find((other) => other.id === id);
      charts.hidden = !report;
      if (report) {
        throughput.update({ ...cluster, reports: [report] }, RANGE_MS);
        /** @type {(label: string, stage: string) => import("./charts.js").Line} */
        const line = (label, stage) => ({ label, at: (age) => timeAt(report, age, stage, "p99Us") });
        latency.show({ ...cluster, reports: [report] }, RANGE_MS, [line("Reads", "read"), line("Writes", "write")]);
      }
      fill(history, eventList(cluster, id));
    },
    close: () => [throughput, latency].forEach((chart) => chart.close()),
  };
}

/** @type {(root: HTMLElement, parameters: URLSearchParams) => import("./ui.js").View} */
export function members(root, parameters) {
  const id = parameters.get("id");
  if (id) return page(root, id);
  const none = h("div", "card", empty("No member responds", "The overview lists the errors.", "critical"));
  return { update: (cluster) => fill(root, ...(cluster.details.length ? [resources(cluster), links(cluster), certificates(cluster)] : [none])) };
}
