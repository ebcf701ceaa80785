"""Turns the output of the runs of `measure` into the Markdown tables of the manual."""

import math
import re
import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Cells(NamedTuple):
    etcd: str
    quorate: str
    ratio: str


# The rows that the command `bench` has printed, by the name of their figure.
Figures = dict[str, Cells]

ABSENT = Cells("", "", "")
LOAD_FIGURES = [
    "writes per second",
    "written (MB/s)",
    "failed writes",
    "other failed requests",
    "median write (ms)",
    "p99 write (ms)",
    "longest write (ms)",
    "p99 write during compactions (ms)",
    "p99 write between compactions (ms)",
    "p99 get (ms)",
    "p99 wait for the watch cache (ms)",
    "start of an API server (s)",
    "its objects at the volume's bandwidth (s)",
    "its objects at one request to the volume each (s)",
    "failed starts of an API server",
    "compactions",
    "longest compaction (s)",
    "largest database (MB)",
    "lost leases",
    "elections",
    "peak anonymous memory (MiB)",
    "CPU per member (cores)",
    "CPU of the load generator (cores)",
    "CPU of the volumes (cores)",
    "idle CPU between compactions (%)",
    "p99 delay in the load generator (ms)",
]
SMALL_HOST_FIGURES = [
    "writes per second",
    "failed writes",
    "p99 write during compactions (ms)",
    "p99 wait for the watch cache (ms)",
    "start of an API server (s)",
    "failed starts of an API server",
    "longest compaction (s)",
    "largest database (MB)",
    "peak anonymous memory (MiB)",
]
COMPACTION_FIGURES = [
    "failed writes",
    "lost leases",
    "p99 write between compactions (ms)",
    "p99 write during compactions (ms)",
    "longest write during compactions (ms)",
    "longest compaction (s)",
    "idle CPU between compactions (%)",
]
# For each server, a size that it carries, and twice that.
SMALL_HOST = [("etcd", 350), ("etcd", 700), ("Quorate", 3500), ("Quorate", 7000)]
# The percentage of its requests that the load of 30,000 nodes sends. Two cores cannot generate and serve all of them.
LARGEST_PACE = 60
# The runs of the sizing table, and the share of the requests that each sends.
SIZES = {"100": 1.0, "500": 1.0, "1000": 1.0, "5000": 1.0, "30000": LARGEST_PACE / 100}


def parse(output: str) -> Figures:
    rows = [[cell.strip() for cell in line.split("|")] for line in output.splitlines() if line.startswith("| `")]
    return {row[2]: Cells(*row[3:6]) for row in rows}


def table(header: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    def line(cells: Sequence[str]) -> str:
        grouped = [re.sub(r"^\d+(?=\\\*|$)", lambda number: f"{int(number[0]):,}", cell) for cell in cells]
        return f"| {' | '.join(grouped)} |\n"

    return line(header) + line(["---"] * labels + ["---:"] * (len(header) - labels)) + "".join(map(line, rows))


def rounded(value: float) -> str:
    """Two significant digits."""
    return f"{float(f'{value:.2g}'):g}"


def compared(figures: Figures) -> str:
    return table(["figure", "etcd", "Quorate", "ratio"], ([name, *cells] for name, cells in figures.items()))


def loads(columns: dict[str, Figures], names: Sequence[str]) -> str:
    """Each run has only one of the servers."""

    def cell(figures: Figures, name: str) -> str:
        cells = figures.get(name, ABSENT)
        return cells.etcd or cells.quorate

    return table(["figure", *columns], ([name, *(cell(figures, name) for figures in columns.values())] for name in names))


def sizing(runs: dict[str, Figures]) -> str:
    def row(nodes: str) -> list[str]:
        pace = SIZES[nodes]
        value = {name: float(cells.quorate) for name, cells in runs[nodes].items()}
        rates = ["writes per second", "CPU per member (cores)", "disk writes per member (MB/s)", "sent by the leader (MB/s)"]
        database_gib = value["largest database (MB)"] * 1e6 / 2**30
        return [
            nodes,
            *(rounded(value[name] / pace) + ("" if pace == 1 else "\\*") for name in rates),
            rounded(value["peak anonymous memory (MiB)"]),
            rounded(value["largest database (MB)"] / 1000),
            rounded(value["largest data directory (MB)"] / 1000),
            str(max(2, 2 ** math.ceil(math.log2(2 * database_gib)))),
        ]

    header = ["nodes", "writes per second", "CPU (cores)", "disk writes (MB/s)", "sent by the leader (MB/s)"]
    header += ["anonymous memory (MiB)", "database (GB)", "data directory (GB)", "quota to set (GiB)"]
    return table(header, map(row, SIZES), labels=0)


def compaction(own_disk: Figures, cold: Figures) -> str:
    rows = ([name, *own_disk[name], cold[name].etcd, cold[name].quorate] for name in COMPACTION_FIGURES)
    return table(["figure", "etcd", "Quorate", "ratio", "etcd, cold", "Quorate, cold"], rows)


def distant(default: Figures, early: Figures) -> str:
    rows = ([name, cells.etcd, cells.quorate, early[name].quorate] for name, cells in default.items())
    return table(["request", "etcd", "Quorate", "Quorate with `EarlyCommit`"], rows)


def labelled(runs: dict[str, Figures]) -> Figures:
    return {f"{label}: {name}": cells for label, figures in runs.items() for name, cells in figures.items()}


def operations(outputs: dict[str, str]) -> str:
    """There are hundreds of operations, so each interface gets its median, and its worst one."""

    def row(size: str, scenario: str, interface: str) -> list[str]:
        lines = (line for line in outputs[size].splitlines() if line.startswith(f"| `{scenario}"))
        ratios = {name: float(cells.ratio) for name, cells in parse("\n".join(lines)).items() if cells.ratio}
        worst = max(ratios, key=ratios.__getitem__)
        median = statistics.median(ratios.values())
        return [f"{interface}, {size}", f"`{worst.rpartition(' (')[0]}`", str(len(ratios)), f"{median:.2f}", f"{ratios[worst]:.2f}"]

    interfaces = {"rpcs": "gRPC", "routes": "gateway", "commands": "commands"}
    rows = (row(size, *interface) for interface in interfaces.items() for size in outputs)
    return table(["interface", "worst operation", "operations", "median ratio", "worst ratio"], rows, labels=2)


def summary(runs: dict[str, Figures], gaps: list[list[str]]) -> str:
    """For the README."""
    etcd, quorate = (row for row in gaps if row[0] == "killed")
    chosen = {
        "p99 write on a quiet cluster (ms)": runs["quiet"]["p99 write of one client (ms)"],
        "p99 write at a member whose syncs take 30 ms longer (ms)": runs["slow-disk"]["p99 write (ms)"],
        "p99 write during a compaction, with 500 Kubernetes nodes (ms)": runs["compaction"]["p99 write during compactions (ms)"],
        "median pause in writes after the leader is killed (ms)": Cells(etcd[2], quorate[2], ""),
        "puts that fail in that test (%)": Cells(etcd[4], quorate[4], ""),
        "CPU per member for 12 s at 200 requests a second (s)": runs["light"]["CPU per member (s)"],
        "anonymous memory per member at that rate (MiB)": runs["light"]["peak memory per member (MiB)"],
    }
    header = ["[measured](docs/reference/performance.md) on three members", "etcd 3.7.5", "Quorate"]
    return table(header, ([name, cells.etcd, cells.quorate] for name, cells in chosen.items()))


def failover(output: str) -> list[list[str]]:
    summary = r"other-puts: (\d+) of (\d+) calls failed; longest pause: median (\d+) ms, maximum (\d+) ms"
    found = re.findall(rf"== (\w+) (\w+)\n.*?{summary}", output, re.DOTALL)
    if len(found) != output.count("== "):
        raise ValueError(f"cannot read the output of failover:\n{output}")
    return [
        [{"kill": "killed", "freeze": "frozen"}[fault], server, median, maximum, rounded(100 * int(failed) / int(total))]
        for fault, server, failed, total, median, maximum in found
    ]


def calibration(figures: Figures) -> str:
    subjects = ["node and minute", "started pod", "deleted pod"]
    names = dict.fromkeys(name.partition(" per ")[0] for name in figures if " per " in name)
    rows = ([name, *(figures.get(f"{name} per {subject}", ABSENT).etcd for subject in subjects)] for name in names)
    return table(["figure", *(f"per {subject}" for subject in subjects)], rows)


def render(results: dict[str, str]) -> dict[str, str]:
    runs = {name: parse(output) for name, output in results.items()}
    incidents = [name for name in runs["outages"] if ": " in name or "backup" in name]
    gaps = failover(results["failover"])
    return {
        "summary": summary(runs, gaps),
        "quiet": compared(runs["quiet"] | labelled({"slow disk": runs["slow-disk"]})),
        "storage": compared(runs["compaction-rate"] | labelled({"churn": runs["churn"]})),
        "operations": operations({size: results[f"{size}-operations"] for size in ("small", "large")}),
        "loads": loads({"5,000 nodes": runs["cold-5000"], "30,000 nodes": runs["cold-30000"]}, LOAD_FIGURES),
        "small-host": loads({f"{server}: {nodes:,}": runs[f"small-{server}-{nodes}"] for server, nodes in SMALL_HOST}, SMALL_HOST_FIGURES),
        "outages": table(["figure", "Quorate"], ([name, runs["outages"][name].quorate] for name in incidents)),
        "calibration": calibration(runs["calibrate"]),
        # The chart shows the latency at each rate.
        "capacity": compared({name: cells for name, cells in runs["capacity"].items() if not name.startswith("p99 update at")}),
        "compaction": compaction(runs["compaction"], runs["cold-compaction"]),
        "light": compared(runs["light"]),
        "distant": distant(runs["distant"], runs["distant-early"]),
        "failover": table(["leader", "server", "median gap (ms)", "maximum gap (ms)", "failed puts (%)"], gaps, labels=2),
        "large": compared(runs["crash"]),
        "sizing": sizing(runs),
    }
