"""Run a suite of checks and print one line for each, the output of failures, and a final count.

The suites are defined in `tools/checklist.py`. Static checks run two at a time. Test runs follow
one by one, because they use both CPUs themselves.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

from tools.checklist import SUITES, Check
from tools.environment import ROOT

LOGS = ROOT / ".tools" / "logs"
SHOWN_LINES = 150
SHOWN_COLUMNS = 300
WORKERS = 2
ESCAPES = re.compile(r"\x1b\[[0-9;]*m")


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of a check. A check that is not a pytest run counts as one test."""

    check: Check
    ok: bool
    seconds: float
    output: str
    passed: int
    failed: int
    skipped: int


def main(arguments: Sequence[str]) -> int:
    """Run the checks named by `arguments` (default: all) and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.check", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="CHECK", help="run these checks only")
    parser.add_argument("--suite", choices=SUITES, default="test", help="the suite to run")
    parser.add_argument("--list", action="store_true", help="list the checks and stop")
    options = parser.parse_args(arguments)
    checks = SUITES[options.suite]
    if options.list:
        print("\n".join(f"{check.name:16} {check.title}" for check in checks))
        return 0
    unknown = set(options.names) - {check.name for check in checks}
    if unknown:
        parser.error(f"no check named {', '.join(sorted(unknown))}; --list shows them")
    chosen = [check for check in checks if not options.names or check.name in options.names]
    started = time.perf_counter()
    results = run_all(chosen)
    print(f"{len(results)} checks in {time.perf_counter() - started:.0f} s")
    return summarise(results, options.suite)


def run_all(checks: Iterable[Check]) -> list[Result]:
    """Run `checks` and print each result as it arrives."""
    concurrent = [check for check in checks if check.concurrent]
    sequential = [check for check in checks if not check.concurrent]
    results = []
    with ThreadPoolExecutor(WORKERS) as pool:
        for future in as_completed([pool.submit(run_one, check) for check in concurrent]):
            results.append(future.result())
            report(results[-1])
    for check in sequential:
        results.append(run_one(check))
        report(results[-1])
    return results


def run_one(check: Check) -> Result:
    """Run one check within its timeout and save its output in `.tools/logs/`."""
    started = time.perf_counter()
    if check.empties:
        shutil.rmtree(check.empties, ignore_errors=True)
        check.empties.mkdir(parents=True)
    environment = {**os.environ, **check.environment, "PYTHONUNBUFFERED": "1", "NO_COLOR": "1"}
    # Without cached bytecode, every pytest process would rewrite every test module again.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    with subprocess.Popen(
        check.command,
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        start_new_session=True,
    ) as process:
        try:
            output, _ = process.communicate(timeout=check.limit_s)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output, _ = process.communicate()
            output += f"\nstopped: {check.name} ran longer than {check.limit_s} s\n"
    seconds = time.perf_counter() - started
    output = ESCAPES.sub("", output)
    write_log(check.name, output)
    ok = process.returncode == 0
    passed, failed, skipped = counts(check, output, ok=ok)
    return Result(check, ok, seconds, output, passed, failed, skipped)


def counts(check: Check, output: str, *, ok: bool) -> tuple[int, int, int]:
    """Return the numbers of passed, failed and skipped tests."""
    if not check.counts_tests:
        return int(ok), int(not ok), 0
    passed, failed, errors, skipped = (
        int(found[-1]) if (found := re.findall(rf"(\d+) {word}", summary_line(output))) else 0
        for word in ("passed", "failed", "errors?", "skipped")
    )
    return passed, max(failed + errors, int(not ok)), skipped


def summary_line(output: str) -> str:
    """Return pytest's summary line."""
    lines = [line for line in output.splitlines() if re.search(r" in \d+\.\d+s", line)]
    return lines[-1] if lines else ""


def report(result: Result) -> None:
    """Print the result of a check, and the end of its output if it failed."""
    mark = "ok" if result.ok else "FAILED"
    print(
        f"{result.check.name:16} {mark:7} {result.seconds:6.1f} s  {result.check.title}", flush=True
    )
    if result.ok:
        return
    lines = result.output.rstrip().splitlines()
    if len(lines) > SHOWN_LINES:
        log = (LOGS / f"{result.check.name}.log").relative_to(ROOT)
        print(f"    ... {len(lines) - SHOWN_LINES} earlier lines are in {log}")
    for line in lines[-SHOWN_LINES:]:
        print(f"    {line[:SHOWN_COLUMNS]}")
    sys.stdout.flush()


def write_log(name: str, output: str) -> Path:
    """Save the full output of a check."""
    LOGS.mkdir(parents=True, exist_ok=True)
    path = LOGS / f"{name}.log"
    path.write_text(output, encoding="utf-8")
    return path


def summarise(results: Sequence[Result], suite: str = "test") -> int:
    """Print the failed checks and the total counts; return the exit status."""
    failures = [result.check.name for result in results if not result.ok]
    if failures:
        repeat = f"make check SUITE={suite} CHECK={failures[0]}"
        print(f"failed: {', '.join(failures)}; repeat with: {repeat}")
    passed, failed, skipped = (
        sum(getattr(result, kind) for result in results) for kind in ("passed", "failed", "skipped")
    )
    print(f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else ""))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
