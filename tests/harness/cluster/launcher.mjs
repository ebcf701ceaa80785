// Runs clusters through main.go, which documents the requests.
// QUORATE_CLUSTER names the built command. Without it, each cluster builds the command, which needs Go.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";

function build() {
  const directory = mkdtempSync(join(tmpdir(), "launcher"));
  process.on("exit", () => rmSync(directory, { recursive: true }));
  execFileSync("go", ["build", "-o", directory, "."], { cwd: new URL(".", import.meta.url) });
  return join(directory, "cluster");
}

/** Returns the response to `create`, with `request(op, fields)` and `close()`. No member outlives `close`, or this process. */
export async function createCluster(config) {
  const child = spawn(process.env.QUORATE_CLUSTER || build(), { stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(child, "exit");
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  async function request(op, fields) {
    child.stdin.write(`${JSON.stringify({ op, ...fields })}\n`);
    const { value, done } = await lines.next();
    const response = done ? { error: "the cluster command has exited" } : JSON.parse(value);
    if (response.error) throw new Error(`${op}: ${response.error}`);
    return response;
  }
  async function close() {
    child.stdin.end();
    const [status] = await exited;
    if (status !== 0) throw new Error(`the cluster command exited with status ${status}`);
  }
  return { ...(await request("create", config)), request, close };
}
