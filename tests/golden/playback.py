"""Replays one recording, and fails unless every step of it ran."""

import json
import re
import subprocess
import sys
from pathlib import Path

GOLDEN = Path(__file__).resolve().parent


def replay(bin_dir, name, *options):
    """Returns the number of steps, and the recorder's report on each step that differs, by step ID."""
    recording = GOLDEN / f"{name}.jsonl"
    steps = [json.loads(line)["id"] for line in recording.read_text(encoding="utf-8").splitlines()]
    command = [sys.executable, GOLDEN / "record", "--bin", bin_dir, "--script", GOLDEN / f"scripts/{name}.txt"]
    command += ["--out", recording, "--check", *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    reports = {found[1]: found[0] for found in re.finditer(r"^DIFF (\S+) .*\n(?: .*\n)*", result.stdout, re.MULTILINE)}
    summary = f"{name}.jsonl: {len(steps)} steps, {len(reports)} differ\n"
    is_complete = result.stdout.endswith(summary) and result.returncode == (1 if reports else 0)
    # A known difference must not excuse a step that never ran.
    has_skipped = re.search(r"^SKIP |^  step missing$", result.stdout, re.MULTILINE)
    if not steps or not is_complete or has_skipped:
        sys.exit(f"{name}: the recording was not replayed in full:\n{result.stdout[-4000:]}{result.stderr[-2000:]}")
    return len(steps), reports


def judge(name, steps, reports, reasons):
    """Prints the result. Returns whether every difference has a reason."""
    print(f"{name}: {steps - len(reports)} of {steps} steps equal")
    for step, report in reports.items():
        print(f"  {step}: {reasons[step]}" if step in reasons else f"  UNEXPECTED {report}")
    return reports.keys() <= reasons.keys()
