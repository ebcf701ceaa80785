"""Finds the commands in the server's log and in the tools' output."""

import functools
import json
import re

# The operator's shell has no other programs, so no advice can affect the machine's services.
TOOLS = ("etcdctl", "etcdutl")
UTILITIES = ("chown", "cp", "ln", "mkdir", "mv", "rm", "rmdir", "touch")
_PROGRAM = f"(?:{'|'.join(TOOLS + UTILITIES)}) "


def complaints(log: str) -> list[str]:
    """The log lines that an operator would read, without repetitions."""
    lines = []
    for line in log.splitlines():
        if not line.startswith("{"):
            lines.append(line)
        elif "`" in line or '"reason"' in line or " aside" in line or not re.match(r'\{"level":"(info|warn)"', line):
            fields = json.loads(line)
            lines.append(": ".join(str(fields[name]) for name in ("msg", "detail", "reason", "error", "advice") if name in fields))
    return list(dict.fromkeys(lines))


@functools.lru_cache(maxsize=16)
def logged_commands(log: str) -> list[str]:
    """The commands in backticks, from the latest line to the earliest. Without arguments, `etcdctl member` is only mentioned."""
    commands = [command for line in reversed(complaints(log)) for command in re.findall(f"`({_PROGRAM}[^`]*)`", line)]
    return [command for command in commands if not re.fullmatch(r"etcdctl member \w+", command)]


def next_block(output: str) -> str | None:
    """The first block of indented commands. Blocks that change the membership need a cluster that already serves."""
    blocks: list[str] = re.findall(f"(?:^  {_PROGRAM}.*\n?)+", output, re.MULTILINE)
    block = next((block.rstrip() for block in blocks if "etcdctl member" not in block), None)
    if block and (history := re.search(r"^  (file://\S+): from revision", output, re.MULTILINE)):
        block = block.replace("=HISTORY ", f"={history[1]} ")
    if block and all(line.startswith("  etcdutl recover") for line in block.splitlines()):
        return block.splitlines()[0]  # These are alternatives.
    return block


def added_learner(output: str) -> int | None:
    match = re.search(r"^Member +(\w+) added as learner", output, re.MULTILINE)
    return int(match[1], 16) if match else None


def settings(output: str) -> dict[str, str]:
    """The flags that correspond to lines such as ETCD_NAME="m1"."""
    return {name.lower().replace("_", "-"): value for name, value in re.findall(r'^ETCD_(\w+)="(.*)"$', output, re.MULTILINE)}
