// Three members with a backup and a Kubernetes-shaped load, and the console in front of them.

import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

const base64 = (text) => Buffer.from(text).toString("base64");

export async function until(what, condition) {
  const deadline = Date.now() + 60_000;
  while (!(await condition().catch(() => false))) {
    if (Date.now() > deadline) throw new Error(`timed out waiting until ${what}`);
    await setTimeout(50);
  }
}

export class Cluster {
  #directory = mkdtempSync(join(tmpdir(), "console"));
  #processes = [];
  // A loopback address of its own, on which every port is free.
  #host = `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}`;
  endpoints = [0, 1, 2].map((n) => `http://${this.#host}:${23100 + n}`);

  constructor(bin) {
    this.bin = bin;
    mkdirSync(join(this.#directory, "backup"));
    const peers = [0, 1, 2].map((n) => `http://${this.#host}:${23200 + n}`);
    this.members = this.endpoints.map((endpoint, n) =>
      this.#spawn("etcd", [
        `--name=etcd-${n}`,
        `--initial-cluster=${peers.map((peer, m) => `etcd-${m}=${peer}`)}`,
        ...["listen-client", "advertise-client"].map((flag) => `--${flag}-urls=${endpoint}`),
        ...["listen-peer", "initial-advertise-peer"].map((flag) => `--${flag}-urls=${peers[n]}`),
        `--backup-to=file://${this.#directory}/backup`,
        "--max-txn-ops=1000",
      ]),
    );
  }

  #spawn(program, flags) {
    const child = spawn(join(this.bin, program), flags, { cwd: this.#directory, stdio: ["ignore", "pipe", "ignore"] });
    this.#processes.push(child);
    return child;
  }

  etcdctl(...words) {
    return execFileSync(join(this.bin, "etcdctl"), [`--endpoints=${this.endpoints}`, ...words], { encoding: "utf8" });
  }

  async call(path, request, member = 0) {
    const response = await fetch(`${this.endpoints[member]}/v3/${path}`, { method: "POST", body: JSON.stringify(request) });
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  }

  put(key, value, member = 0) {
    return this.call("kv/put", { key: base64(key), value: base64(value) }, member);
  }

  get(key, member) {
    return this.call("kv/range", { key: base64(key) }, member);
  }

  async load(count, key, value) {
    for (let first = 0; first < count; first += 1000) {
      const put = (_, n) => ({ request_put: { key: base64(key(first + n)), value: base64(value) } });
      await this.call("kv/txn", { success: Array.from({ length: Math.min(1000, count - first) }, put) });
    }
  }

  async console() {
    const child = this.#spawn("etcdctl", ["console", `--endpoints=${this.endpoints[0]}`]);
    const [url] = await once(createInterface({ input: child.stdout }), "line");
    return { url, child };
  }

  async stop() {
    const running = this.#processes.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => child.kill("SIGKILL") && once(child, "exit")));
    rmSync(this.#directory, { recursive: true });
  }
}
