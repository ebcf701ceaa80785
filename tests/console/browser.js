// The console in headless Chromium. `run` has the usage.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { parseArgs } from "node:util";
import { chromium } from "playwright-core";
import { Cluster } from "./cluster.js";

const { values, positionals } = parseArgs({ allowPositionals: true, options: { keys: { type: "string" }, screenshots: { type: "string" } } });
const MARKUP = "<img src=x onerror=alert(1)>";
const RESOURCES = { pods: 6000, "leases/kube-node-lease": 400, events: 900, configmaps: 3000, "cert-manager.io/certificates": 2000 };

const cluster = new Cluster();
const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--disable-background-networking", "--disable-component-update"],
});
const page = await browser.newPage({ viewport: { width: 1360, height: 900 } });
page.setDefaultTimeout(60_000);
const [requests, problems] = [[], []];
page.on("request", (request) => requests.push(request.url()));
page.on("pageerror", (error) => problems.push(error));
page.on("dialog", (dialog) => problems.push(`dialog: ${dialog.message()}`));
page.on("console", (message) => message.type() === "error" && !message.text().includes("Failed to load resource") && problems.push(message.text()));

const sees = (text) => page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();

async function screenshot(name) {
  if (!values.screenshots) return;
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
    await page.screenshot({ path: join(values.screenshots, `${name}-${colorScheme}.png`), fullPage: true });
  }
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

async function views() {
  await page.keyboard.press("1");
  await sees("The cluster survives 1 more failure");
  await page.locator("#health").getByText(/healthy|warning/).waitFor();
  assert.equal(await page.getByRole("row").filter({ hasText: /Quorate [0-9.]+\+/ }).count(), 3);
  await screenshot("overview");
  await page.keyboard.press("2");
  await sees("leader transfer");
  assert.equal(await page.locator("canvas").count(), 8);
  await screenshot("latency");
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
  await sees("The key was created");
  await screenshot("keys");

  await page.keyboard.press("/");
  await page.getByLabel("Key prefix").fill("/<img");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: String.raw`/${MARKUP}/\x1b` }).click();
  await sees("Older versions were compacted.");
  assert(!requests.some((url) => url.includes("api/value")));
  // The older version was written before the compacted revision.
  await page.getByRole("button", { name: "Show value" }).nth(1).click();
  await sees(`old ${MARKUP}`);
  assert.equal(await page.locator("main img").count(), 0);
  await screenshot("value");
}

async function failures(url, child) {
  await Promise.all([cluster.kill(1), cluster.kill(2)]);
  await page.goto("about:blank");
  await page.goto(url);
  await sees("quorum lost");
  await sees("member down · etcd-2");
  await screenshot("no-quorum");
  await page.keyboard.press("6");
  await sees(/^1–50 of /);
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
  await failures(url, child);
  assert.deepEqual(problems, []);
  assert.deepEqual(requests.filter((other) => !other.startsWith(url)), []);
  console.log("the console passed");
} catch (error) {
  console.error(problems, await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
  await cluster.stop();
}
