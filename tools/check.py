"""Run a suite of checks and print one line for each, the output of failures, and a final count.

The suites are defined in `tools/checklist.py`. Static checks run two at a time. Test runs follow
one by one, because they use both CPUs themselves.
"""

import argparse
import contextlib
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

from tools.checklist import PARTS, SUITES, Check
from tools.environment import ROOT

LOGS = ROOT / ".tools" / "logs"
SHOWN_LINES = 150
SHOWN_COLUMNS = 300
WORKERS = 2
CLEANUP_S = 60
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
    parser.add_argument("--part", choices=PARTS, help="run one part of the suite `all`")
    parser.add_argument("--list-parts", action="store_true", help="list those parts and stop")
    options = parser.parse_args(arguments)
    if options.list_parts:
        for name, checks in PARTS.items():
            names = ", ".join(check.name for check in checks)
            print(f"{name:17} {names if len(checks) > 1 else checks[0].title}")
        return 0
    checks = PARTS[options.part] if options.part else SUITES[options.suite]
    if options.list:
        print("\n".join(f"{check.name:17} {check.title}" for check in checks))
        return 0
    unknown = set(options.names) - {check.name for check in checks}
    if unknown:
        parser.error(f"no check named {', '.join(sorted(unknown))}; --list shows them")
    chosen = [check for check in checks if not options.names or check.name in options.names]
    print(f"{options.part or options.suite} at commit {current_commit()}", flush=True)
    started = time.perf_counter()
    results = run_all(chosen)
    print(f"{len(results)} checks in {time.perf_counter() - started:.0f} s")
    return summarise(results, "all" if options.part else options.suite)


def current_commit() -> str:
    """Return the ID of the commit, and say if tracked files differ from it."""
    command = ["git", "describe", "--always", "--exclude=*", "--dirty= with uncommitted changes"]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return found.stdout.strip() or "unknown"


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
    """Run one check within its timeout and write its output to `.tools/logs/` as it arrives."""
    started = time.perf_counter()
    if check.coverage:
        shutil.rmtree(check.coverage, ignore_errors=True)
        check.coverage.mkdir(parents=True)
    environment = {**os.environ, **check.environment, "PYTHONUNBUFFERED": "1", "NO_COLOR": "1"}
    # Without cached bytecode, every pytest process would rewrite every test module again.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    LOGS.mkdir(parents=True, exist_ok=True)
    log = LOGS / f"{check.name}.log"
    with (
        log.open("wb") as stream,
        subprocess.Popen(
            check.command,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=stream,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as process,
    ):
        try:
            ok = process.wait(timeout=check.limit_s) == 0
        except subprocess.TimeoutExpired:
            ok = False
            interrupt(process)
            stream.write(f"\nstopped: {check.name} ran longer than {check.limit_s} s\n".encode())
        except KeyboardInterrupt:
            interrupt(process)
            raise
    seconds = time.perf_counter() - started
    output = ESCAPES.sub("", log.read_text(encoding="utf-8", errors="replace"))
    passed, failed, skipped = counts(check, output, ok=ok)
    return Result(check, ok, seconds, output, passed, failed, skipped)


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """Stop a check. SIGINT comes first, so that pytest stops its servers and prints its report."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(timeout=CLEANUP_S)
        os.killpg(process.pid, signal.SIGKILL)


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
        f"{result.check.name:17} {mark:7} {result.seconds:6.1f} s  {result.check.title}", flush=True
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


def summarise(results: Sequence[Result], suite: str = "test") -> int:
    """Print the skipped tests, the failed checks and the total counts; return the exit status."""
    for result in results:
        for line in re.findall(r"^SKIPPED .*", result.output, re.MULTILINE):
            print(line[:SHOWN_COLUMNS])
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
