// The console in headless Chromium. `run` has the usage.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { parseArgs } from "node:util";
import { chromium } from "playwright-core";
import { Cluster } from "./cluster.js";

const { values, positionals } = parseArgs({ allowPositionals: true, options: { etcd: { type: "string" }, keys: { type: "string" }, screenshots: { type: "string" } } });
const MARKUP = "<img src=x onerror=alert(1)>";
const RESOURCES = { pods: 6000, "leases/kube-node-lease": 400, events: 900, configmaps: 3000, "cert-manager.io/certificates": 2000 };

let cluster = new Cluster();
const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--disable-background-networking", "--disable-component-update"],
});
const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
page.setDefaultTimeout(60_000);
const [requests, problems] = [[], []];
page.on("request", (request) => requests.push(request.url()));
page.on("pageerror", (error) => problems.push(error));
page.on("dialog", (dialog) => problems.push(`dialog: ${dialog.message()}`));
page.on("console", (message) => message.type() === "error" && !message.text().includes("Failed to load resource") && problems.push(message.text()));

const sees = (text) => page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();

const press = (name) => page.getByRole("button", { name, exact: true }).click();
const card = (title) => page.locator("section.card").filter({ has: page.getByRole("heading", { name: title, exact: true }) });

async function search(prefix) {
  await page.getByLabel("Key prefix").fill(prefix);
  await page.getByLabel("Key prefix").press("Enter");
}

async function screenshot(name) {
  if (!values.screenshots) return;
  for (const [colorScheme, width] of [["dark", 420], ["light", 1440]]) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
    await page.evaluate(() => new Promise(requestAnimationFrame));
    await page.screenshot({ path: join(values.screenshots, `${name}-${width}.png`), fullPage: true });
  }
}

/** A page of another origin can neither read, nor write blindly, nor open a WebSocket. */
async function otherOrigin() {
  const site = createServer((_, response) => response.end("a page")).listen(0, "127.0.0.1");
  await once(site, "listening");
  const other = await browser.newPage();
  await other.goto(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (site.address()).port}`);
  const results = await other.evaluate(async (member) => {
    const request = { method: "POST", body: JSON.stringify({ key: btoa("/from-a-page") }) };
    const blind = await fetch(`${member}/v3/kv/put`, { ...request, mode: "no-cors" });
    const read = await fetch(`${member}/v3/kv/range`, request).then(() => "read", () => "refused");
    const socket = new WebSocket(`${member.replace("http", "ws")}/v3/watch`);
    const opened = await new Promise((resolve) => {
      socket.addEventListener("open", () => resolve("open"));
      socket.addEventListener("error", () => resolve("refused"));
    });
    return [blind.type, read, opened];
  }, cluster.endpoints[0]);
  await other.close();
  site.close();
  assert.deepEqual(results, ["opaque", "refused", "refused"]);
  assert.equal((await cluster.get("/from-a-page")).count, undefined);
}

async function moveLeader() {
  const statuses = await Promise.all(cluster.endpoints.map((_, n) => cluster.call("maintenance/status", {}, n)));
  const follower = statuses.find((status) => status.header.member_id !== status.leader);
  cluster.etcdctl("move-leader", BigInt(follower.header.member_id).toString(16));
}

/** Screenshots need a history: waves of requests, each resource with its own period. */
async function simulate(seconds) {
  const resources = Object.entries(RESOURCES);
  for (let tick = 0; tick < seconds * 10; tick++) {
    const calls = resources.flatMap(([resource, bytes], n) => {
      const key = `/registry/${resource}/team-${tick % 6}/object-${tick % 60}`;
      const isBusy = Math.random() < (1.1 + Math.sin(tick / (70 + 45 * n) + n)) / (2 + n);
      return isBusy ? [cluster.put(key, "x".repeat(bytes), tick % 3), cluster.get(key, n % 3), cluster.get(key, tick % 3)] : [];
    });
    await Promise.all([...calls, setTimeout(100)]);
    if (tick === seconds * 6) await moveLeader();
  }
}

async function emptyStates() {
  await page.keyboard.press("6");
  await sees("The cluster has no keys yet.");
  await page.keyboard.press("4");
  await sees("No data");
  await screenshot("empty");
}

async function zoom() {
  const [plot, reset] = [page.locator(".u-over").first(), page.getByRole("button", { name: "Reset zoom" })];
  assert(await reset.isHidden());
  await plot.hover({ position: { x: 100, y: 50 } });
  await page.mouse.down();
  await plot.hover({ position: { x: 250, y: 50 } });
  await page.mouse.up();
  await reset.waitFor();
  await screenshot("zoomed");
  await reset.click();
  await reset.waitFor({ state: "hidden" });
}

// No real certificate has such an issuer.
async function certificates() {
  await page.route((url) => url.pathname.endsWith("/cluster"), async (route) => {
    const json = await (await route.fetch()).json();
    json.certificates.push({ member: "etcd-0", flag: "cert-file", expirySeconds: 1_900_000_000, issuer: MARKUP });
    await route.fulfill({ json });
  });
  for (const text of ["2030-03-17", MARKUP]) await page.locator(".card", { hasText: "Certificates" }).getByText(text).waitFor();
  await page.unrouteAll({ behavior: "wait" });
}

async function membersAndEvents() {
  const { header } = await cluster.call("maintenance/status", {});
  await page.getByText(`Cluster ${BigInt(header.cluster_id).toString(16)}`).waitFor();
  await page.keyboard.press("7");
  await page.locator(".card", { hasText: "Links" }).getByText(/ ms$/).nth(5).waitFor();
  await screenshot("members");
  await certificates();
  await page.getByRole("link", { name: "etcd-1" }).press("Enter");
  await sees(cluster.endpoints[1]);
  for (const label of ["Uptime", "CPU", "Memory", "Data disk", "Descriptors"]) {
    await page.locator(".tile", { hasText: label }).locator("strong").getByText(/\d/).waitFor();
  }
  await screenshot("member");
  await cluster.call("maintenance/alarm", { action: "ACTIVATE", memberID: header.member_id, alarm: "NOSPACE" });
  await page.keyboard.press("8");
  await sees("NOSPACE is active.");
  cluster.etcdctl("alarm", "disarm");
  for (const text of ["NOSPACE was cleared.", /leads in term \d+: leader transfer/, /etcd-\d started\./]) await sees(text);
  await screenshot("events");
}

async function secrets() {
  await cluster.put("/registry/secrets/prod/tls", "k8s\0\n\f\n\x02v1\x12\x06Secret\x12\x1b\n\v\n\x03tls\x1a\x04prod\x12\f\n\x01p\x12\x07hunter2");
  await search("/registry/secrets/prod/");
  await press("/registry/secrets/prod/tls");
  for (const [title, show] of [["Value", "Show value"], ["History", "Show values"]]) {
    const response = page.waitForResponse(/show=values/);
    await press(show);
    assert.doesNotMatch(await (await response).text(), new RegExp(`hunter2|${btoa("hunter2")}`));
    await card(title).getByText('"namespace": "prod"').waitFor();
    await screenshot(`secret-${title}`);
    await press("Reveal the Secret");
    await card(title).getByText(btoa("hunter2")).waitFor();
  }
  await page.reload();
  await card("History").getByText("create").waitFor();
  assert.equal(await page.locator("pre").count(), 0);
}

async function unalteredText() {
  const [key, start] = [String.raw`C:\temp\new "x"`, `日本\u3000語, می\u200cشود ${"x".repeat(300_000)}\n`];
  for (const end of ["C:\temp", "C:\\temp"]) await cluster.put(key, start + end);
  await search(key);
  await press(key);
  await press("Show value");
  assert.equal(await card("Value").locator("pre").textContent(), `${start}C:\\temp`);
  await press("Show values");
  assert.equal(await page.locator(".diff").textContent(), `  ${start}- C:\temp\n+ C:\\temp\n`);
}

async function secondClick() {
  await cluster.put("/clicked", "a");
  await search("/clicked");
  await press("/clicked");
  await sees("version 1");
  await cluster.put("/clicked", "b");
  await press("/clicked");
  await sees("version 2");
}

async function deletedKeys() {
  const key = "/gone/key";
  for (let n = 0; n < 21; n++) await cluster.put(key, `first life ${n}`);
  cluster.etcdctl("del", key);
  await cluster.put(key, "second life");
  cluster.etcdctl("del", key);
  cluster.etcdctl("backup", "now");
  await search("/gone/");
  await card("Deleted keys").getByRole("button", { name: key }).first().click();
  await sees("The key does not exist now.");
  await card("History").getByText(/revision \d+ · .*\d\d:\d\d:\d\d/).first().waitFor();
  await press("Show values");
  for (const text of ["second life", "- first life 19"]) await sees(text);
  await screenshot("deleted");
  await press("Older");
  await card("History").locator("li").nth(4).waitFor({ state: "detached" });
  await page.reload();
  await press("Show values");
  await sees("first life 0");
  assert.equal(await card("History").locator("li").count(), 4);
  await press("Newer");
  await sees("4 older");
  await page.goBack();
  await card("History").getByText("4 older").waitFor({ state: "detached" });
  await press("Newer");

  await cluster.call("kv/compaction", { revision: (await cluster.get("key")).header.revision });
  await page.reload();
  await sees("The key has none in this period.");
  await card("History").getByRole("button", { name: "Search the backup" }).click();
  await sees("4 older");
  await card("Deleted keys").getByRole("button", { name: key }).nth(1).waitFor();
}

async function narrowWindow() {
  await page.setViewportSize({ width: 390, height: 800 });
  await search("/registry/pods/");
  await card("Keys").getByRole("button", { name: "/registry/pods/" }).first().click();
  await card("Value").getByText(/^Revision/).waitFor();
  const { y } = await card("Value").boundingBox();
  assert(y > -1 && y < 600, `the value is at ${y}`);
  await page.keyboard.press("1");
  const scrolled = card("Members").locator(".scroll");
  const old = await scrolled.elementHandle();
  await scrolled.evaluate((element) => (element.scrollLeft = 100));
  await old.waitForElementState("hidden");
  assert.equal(await scrolled.evaluate((element) => element.scrollLeft), 100);
  await page.setViewportSize({ width: 1440, height: 900 });
}

async function keptSettings() {
  await page.keyboard.press("2");
  await press("5 min");
  await page.keyboard.press("t");
  await page.reload();
  await page.locator("html[data-theme=dark]").getByRole("button", { name: "5 min", exact: true, pressed: true }).waitFor();
  await page.keyboard.press("t");
}

async function clients() {
  const writes = setInterval(() => cluster.put("/busy/key", "x"), 100);
  try {
    await page.keyboard.press("3");
    await page.locator(".heat > :nth-child(4)").getByText("/busy/").click();
    await card("Clients").getByText("All prefixes").waitFor();
    await card("Clients").getByText("127.0.0.1").waitFor();
    await press("User");
    await card("Clients").getByText("(anonymous)").waitFor();
  } finally {
    clearInterval(writes);
  }
}

async function otherCluster(options, test) {
  await page.goto("about:blank");
  await cluster.stop();
  cluster = new Cluster();
  await cluster.start(positionals[0], { size: 1, ...options });
  for (const [key, value] of [["/own/key", "old"], ["/own/key", "new"], ["/other", "x"]]) cluster.etcdctl("put", key, value);
  await test();
  await search("/own/");
  await press("/own/key");
  await press("Show values");
  await sees("- old");
}

async function partition() {
  const { url } = await cluster.console();
  await page.goto(`${url}#keys?key=/other`);
  await sees("version 1");
  await cluster.partition(0);
  // The first attempts can meet an election.
  while (!(await cluster.put("/other", "y", 1).catch(() => false))) await setTimeout(100);
  for (let n = 0; n < 20; n++) {
    const { value, isCurrent } = await (await fetch(`${url}api/value?key=/other`)).json();
    assert(value.version > 1 || !isCurrent);
  }
}

async function tlsAndAuthentication() {
  for (const line of ["user add root:a", "user add u:b", "role add r", "role grant-permission r read /own/ --prefix", "user grant-role u r", "auth enable"]) {
    cluster.etcdctl(...line.split(" "));
  }
  await page.goto(`${(await cluster.console("--user=root:a")).url}#members`);
  await card("Certificates").getByText("--cert-file").waitFor();
  await page.goto(`${(await cluster.console("--user=u:b")).url}#keys?key=/other`);
  await card("Keys").getByText("Permission denied").waitFor();
  for (const title of ["Value", "History"]) await card(title).getByText(/permission denied/).waitFor();
}

async function etcdMember() {
  await page.goto(`${(await cluster.console()).url}#space`);
  await sees("Needs Quorate");
  await page.keyboard.press("1");
  await sees("1 of 1 voter working");
  await page.keyboard.press("6");
}

async function oldState(child) {
  await page.keyboard.press("1");
  await sees("The cluster survives 1 more failure");
  child.kill("SIGSTOP");
  await page.getByRole("alert").getByText("has sent none since").waitFor();
  child.kill("SIGCONT");
  await page.getByRole("alert").waitFor({ state: "hidden" });
  await page.locator("main").getByText("etcd-1", { exact: true }).first().selectText();
  await cluster.kill(2);
  await sees("The cluster survives no further failure");
}

async function views() {
  await page.keyboard.press("1");
  await sees("The cluster survives 1 more failure");
  await page.locator("#health").getByText(/healthy|warning/).waitFor();
  assert.equal(await page.getByRole("row").filter({ hasText: /Quorate [0-9.]+\+/ }).count(), 3);
  await screenshot("overview");
  await page.keyboard.press("2");
  await sees("leader transfer");
  assert.equal(await page.locator("canvas").count(), 11);
  // The legend shows only the latest interval.
  const reads = setInterval(() => void cluster.get("key"), 200);
  await page.locator(".card", { hasText: "Read latency" }).locator(".u-legend").getByText(/ ms$/).first().waitFor();
  clearInterval(reads);
  await screenshot("latency");
  await zoom();
  await page.keyboard.press("3");
  await sees(`/${MARKUP}/`);
  await screenshot("traffic");
  await page.keyboard.press("5");
  await sees("Restorable window");
  await screenshot("backup");
  cluster.etcdctl("quota", "set", "/registry/pods/", "--keys=500", "--warn");
  await page.keyboard.press("4");
  await sees(`/${MARKUP}/`);
  await page.getByRole("row").filter({ hasText: "/registry/pods/" }).getByText(/^\d+%$/).waitFor();
  await screenshot("space");
}

async function keyBrowser() {
  await page.getByRole("link", { name: "/registry/pods/", exact: true }).press("Enter");
  await page.getByRole("link", { name: "/registry/pods/team-1/" }).press("Enter");
  await sees(/^1–50 of /);
  await page.getByRole("button", { name: "Next" }).press("Enter");
  await sees(/^51–/);
  await page.getByRole("button", { name: "/registry/pods/team-1/" }).first().press("Enter");
  await page.reload();
  for (const text of [/^51–/, "version 1", "Earlier ones are compacted"]) await sees(text);
  await screenshot("keys");

  await page.keyboard.press("/");
  await page.getByLabel("Key prefix").fill("/<img");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: String.raw`/${MARKUP}/\x1b` }).click();
  await card("History").getByText("update").waitFor();
  assert(!requests.some((url) => url.includes("show=values")));
  // The older version was written before the compacted revision.
  await press("Show values");
  await sees(`old ${MARKUP}`);
  assert.equal(await page.locator("main img").count(), 0);
  await screenshot("value");
}

async function failures(url, child) {
  await cluster.kill(1);
  await page.goto("about:blank");
  await page.goto(url);
  await sees("quorum lost");
  for (const text of ["member down · etcd-2", "1 of 3 voters up", "1 can take part"]) await sees(text);
  await page.getByRole("row").filter({ hasText: "etcd-2" }).getByText("voter").waitFor();
  await screenshot("no-quorum");
  await page.keyboard.press("8");
  await sees(/etcd-0.* lost contact with etcd-2\./);
  await sees("etcd-0 lost the leader.");
  await screenshot("no-quorum-events");
  await page.keyboard.press("7");
  await page.locator(".card", { hasText: "Links" }).getByText("down", { exact: true }).nth(1).waitFor();
  await screenshot("no-quorum-members");
  await page.getByRole("link", { name: "etcd-2" }).press("Enter");
  await sees(/etcd-2 started\./);
  await screenshot("no-quorum-member");
  await page.keyboard.press("2");
  await page.locator(".card", { hasText: "Write latency" }).getByText("etcd-2").waitFor();
  await screenshot("no-quorum-latency");
  for (const [key, name, text] of [["3", "traffic", `/${MARKUP}/`], ["4", "space", "Largest prefixes"], ["5", "backup", "It sends no report."], ["6", "keys", /^1–50 of /]]) {
    await page.keyboard.press(key);
    await sees(text);
    await screenshot(`no-quorum-${name}`);
  }
  await search("/busy/");
  await press("/busy/key");
  // On a busy machine, the last member can miss the 1.5 s in which the console looks for one.
  for (let tries = 3; ; await page.reload()) {
    for (const title of ["Keys", "Value", "History"]) await card(title).getByText(/No quorum confirms this\.|Cannot load this/).waitFor();
    if (!(await page.getByText("Cannot load this").count())) break;
    assert.ok(--tries, "the last member is not read");
  }
  await card("History").getByText("update").first().waitFor();
  const { reports } = await (await fetch(`${url}api/cluster`)).json();
  assert.doesNotMatch(JSON.stringify(reports.map((report) => report.slowest)), /health/);
  await cluster.run(1, 2);
  await page.keyboard.press("1");
  await sees("3 of 3 voters working");
  child.kill();
  await page.getByRole("alert").getByText("does not respond").waitFor();
}

try {
  await cluster.start(positionals[0]);
  const { url, child } = await cluster.console();
  assert.equal((await fetch(new URL("/api/keys", url))).status, 403);
  await page.goto(url);
  await emptyStates();

  for (const value of ["compacted", `old ${MARKUP}`]) await cluster.put(`/${MARKUP}/\x1b`, value);
  for (const [resource, bytes] of Object.entries(RESOURCES)) {
    await cluster.load(400, (n) => `/registry/${resource}/team-${n % 6}/object-${n}`, "x".repeat(bytes / 2));
  }
  await cluster.call("kv/compaction", { revision: (await cluster.get("key")).header.revision });
  await cluster.put(`/${MARKUP}/\x1b`, "new");
  await (values.screenshots ? simulate(120) : moveLeader());
  if (values.keys) {
    await cluster.load(Number(values.keys), (n) => `/registry/secrets/team-${n % 500}/object-${n}`, "x".repeat(100));
    for (const [view, text] of [["overview", "etcd-2"], ["space", "/registry/secrets/"], ["keys", /^1–50 of /]]) {
      const times = [];
      while (times.length < 5) {
        await page.goto("about:blank");
        const begun = performance.now();
        await page.goto(`${url}#${view}`);
        await sees(text);
        times.push(Math.round(performance.now() - begun));
      }
      console.log(`first view of ${view} (ms): ${times.toSorted((a, b) => a - b).join(" ")}`);
    }
  }
  await views();
  await keyBrowser();
  await unalteredText();
  await secrets();
  await secondClick();
  await deletedKeys();
  await narrowWindow();
  await keptSettings();
  await clients();
  await membersAndEvents();
  await otherOrigin();
  await oldState(child);
  await failures(url, child);
  assert.deepEqual(requests.filter((other) => !other.startsWith(url)), []);
  await otherCluster({ size: 3, relays: true }, partition);
  await otherCluster({ tls: true }, tlsAndAuthentication);
  if (values.etcd) await otherCluster({ etcd: values.etcd }, etcdMember);
  assert.deepEqual(problems, []);
  console.log("the console passed");
} catch (error) {
  console.error(problems, await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
  await cluster.stop();
}
