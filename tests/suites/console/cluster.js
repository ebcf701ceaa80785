// Three members with a backup and a Kubernetes-shaped load, and the console in front of them.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { createCluster } from "../../harness/cluster/launcher.mjs";

const base64 = (text) => Buffer.from(text).toString("base64");

export class Cluster {
  #processes;
  #console;
  #flags;
  #server;

  async start(bin, { size = 3, tls = false, relays = false, etcd = "" } = {}) {
    this.bin = bin;
    this.#processes = await createCluster({ size, tls, relays, name_prefix: "etcd-" });
    const { dir, members } = this.#processes;
    this.endpoints = members.map((member) => member.client_url);
    this.#flags = tls ? [`--cacert=${dir}/ca.pem`, `--cert=${dir}/cert.pem`, `--key=${dir}/key.pem`] : [];
    mkdirSync(join(dir, "backup"));
    this.#server = etcd ? { binary: etcd } : { binary: join(bin, "etcd"), flags: [`--backup-to=file://${dir}/backup`, "--max-txn-ops=1000"] };
    await this.run(...members.keys());
  }

  async run(...members) {
    for (const member of members) await this.#processes.request("start", { member, ...this.#server });
    for (const member of members) await this.#processes.request("ready", { member });
  }

  kill(member) {
    return this.#processes.request("kill", { member });
  }

  partition(member) {
    return this.#processes.request("partition", { member });
  }

  etcdctl(...words) {
    return execFileSync(join(this.bin, "etcdctl"), [`--endpoints=${this.endpoints}`, ...this.#flags, ...words], { encoding: "utf8" });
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

  async console(...flags) {
    this.#console?.kill("SIGKILL");
    const child = spawn(join(this.bin, "etcdctl"), ["console", `--endpoints=${this.endpoints[0]}`, ...this.#flags, ...flags], { stdio: ["ignore", "pipe", "ignore"] });
    this.#console = child;
    const [url] = await once(createInterface({ input: child.stdout }), "line");
    return { url, child };
  }

  async stop() {
    this.#console?.kill("SIGKILL");
    await this.#processes?.close();
  }
}
