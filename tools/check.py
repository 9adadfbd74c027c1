"""Run a suite of checks, and print their results, the slowest tests and the time used.

The suites are defined in `tools/checklist.py`. Each check is a process of its own. A failed test is
repeated once with nothing beside it, unless it checks a guarantee. If it then passes, it is
reported as FLAKY with its first log.

The release gate is a statement about one commit. So it refuses a changed tree, and the results of
another commit.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import dataclass, replace
from pathlib import Path

from tools.checklist import GATE, GUARANTEES, SUITES, Check
from tools.environment import ROOT
from tools.progress import SuiteProgress
from tools.results import RecordedTest, read_results
from tools.workers import default_workers

LOGS = ROOT / ".tools" / "logs"
SHOWN_LINES = 150
SHOWN_COLUMNS = 300
SHOWN_SLOWEST = 15
WORKER_BYTES = 2 << 30
HEAVY_WORKER_BYTES = 6 << 30
"""A part of `make test-all` can run PyTorch on several nodes."""
LONG_PART_S = 180
"""CI names the parts that take longer. They still pass, because machines differ."""
MAX_REPEATED = 5
"""More failures in one check are no accident, so none of them is repeated."""
CLEANUP_S = 60
TESTS_FAILED = 1
"""pytest's exit status if it ran to the end and some tests failed."""
PYTEST_SUMMARY = re.compile(r"\d+ (failed|error).* in \d+\.\d+s")
ERROR_LINE = re.compile(r"^[>E] .*", re.MULTILINE)
REFUSED_BY_GATE = ("PYTEST_ADDOPTS", "INTERTIE_TEST_BUNDLES")
"""The release gate refuses these environment variables. They can deselect tests, or make the
tests use a bundle of another commit."""
ESCAPES = re.compile(r"\x1b\[[0-9;]*m")


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of a check.

    Attributes:
        status: The exit status, or None if the check was stopped.
        tests: The first run of each test. A failed one is flaky if the check has passed.
        earlier_commit: The commit at which the check passed, if it was not run again.
    """

    check: Check
    status: int | None
    seconds: float
    output: str
    tests: tuple[RecordedTest, ...]
    earlier_commit: str = ""

    @property
    def ok(self) -> bool:
        """Whether the check has passed."""
        return self.status == 0

    @property
    def failures(self) -> list[RecordedTest]:
        """The tests that failed in their first run."""
        return [test for test in self.tests if test.outcome == "failed"]

    @property
    def is_skipped(self) -> bool:
        """Whether it has tests, and all of them were skipped."""
        return bool(self.tests) and all(test.outcome == "skipped" for test in self.tests)

    @property
    def may_repeat(self) -> bool:
        """Whether only a few tests have failed, and none of them checks a guarantee."""
        if self.status != TESTS_FAILED or not 0 < len(self.failures) <= MAX_REPEATED:
            return False
        if not PYTEST_SUMMARY.search(self.output):  # It has crashed before the last test.
            return False
        return not any(test.name.startswith(GUARANTEES) for test in self.failures)


class CheckRunner:
    """Runs `workers` checks at once, and keeps the log and the results of each in `directory`.

    `commit` is called before and after each check, because the tree can change during a long run.
    """

    def __init__(self, directory: Path, commit: Callable[[], str], workers: int) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._commit = commit
        self._workers = workers
        self._progress = SuiteProgress(0)
        self._interrupted = threading.Event()

    def run_all(self, checks: Sequence[Check], *, resume: bool = False) -> list[Result]:
        """Run `checks` and print each result. With `resume`, skip what has passed before."""
        if not resume:
            for check in checks:
                for path in self._directory.glob(f"{check.name}.*"):
                    path.unlink()
        results = []
        self._progress = SuiteProgress(len(checks))
        with ThreadPoolExecutor(self._workers) as pool:
            try:
                shared: dict[str, Future[Result]] = {}
                for check in checks:
                    if not check.alone:
                        shared[check.name] = pool.submit(self._run, check, shared.get(check.after))
                for future in as_completed(shared.values()):
                    results.append(future.result())
                    self._report(results[-1])
            except KeyboardInterrupt:
                self._interrupted.set()
                pool.shutdown(cancel_futures=True)
                raise
        for check in checks:
            if check.alone:
                results.append(self._run(check))
                self._report(results[-1])
        return [self._repeat(result) if result.may_repeat else result for result in results]

    def _run(self, check: Check, after: Future[Result] | None = None) -> Result:
        if after is not None:
            after.result()
        record = self._file(check, "passed")
        if record.exists():
            earlier = json.loads(record.read_text(encoding="utf-8"))
            return Result(check, 0, earlier["seconds"], "", self._tests(check), earlier["commit"])
        # A resumed check skips the modules that have passed, so they need a commit too.
        self._file(check, "started").write_text(self._commit(), encoding="utf-8")
        result = self._execute(check)
        if result.ok and not result.is_skipped:
            self._record(result)
        return result

    def _record(self, result: Result) -> None:
        passed = {"commit": self._commit(), "seconds": result.seconds}
        self._file(result.check, "passed").write_text(json.dumps(passed), encoding="utf-8")

    def _repeat(self, first: Result) -> Result:
        names = tuple(test.name for test in first.failures)
        check = replace(first.check, name=f"{first.check.name}.repeat", tests=names)
        self._file(check, "jsonl").unlink(missing_ok=True)
        self._progress.add_check()
        second = self._execute(replace(check, title="the failed tests again, alone"))
        self._report(second)
        passed = {test.name for test in second.tests if test.outcome == "passed"}
        if not second.ok or passed != set(names):
            return first
        self._record(first)
        return replace(first, status=0)

    def _execute(self, check: Check) -> Result:
        started = time.perf_counter()
        command = list(check.command)
        results = self._file(check, "jsonl")
        if check.tests:
            command += ["-p", "tools.results", f"--results={results}", *check.tests]
        environment = {**os.environ, **check.environment, "PYTHONUNBUFFERED": "1", "NO_COLOR": "1"}
        # Without cached bytecode, every pytest process would compile the test helpers again.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        log = self._file(check, "log")
        with (
            self._progress.running(check.name, results),
            log.open("wb") as stream,
            subprocess.Popen(
                command,
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            ) as process,
        ):
            status = self._wait(process, started + check.limit_s)
        seconds = time.perf_counter() - started
        output = ESCAPES.sub("", log.read_text(encoding="utf-8", errors="replace"))
        if status is None:
            output += f"\nstopped: {check.name} ran longer than {check.limit_s} s\n"
        return Result(check, status, seconds, output, self._tests(check))

    def _wait(self, process: subprocess.Popen[bytes], deadline: float) -> int | None:
        try:
            while time.perf_counter() < deadline and not self._interrupted.is_set():
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return process.wait(timeout=0.5)
                self._progress.refresh()
            return None
        finally:
            if process.returncode is None:
                interrupt(process)

    def _file(self, check: Check, extension: str) -> Path:
        return self._directory / f"{check.name}.{extension}"

    def _tests(self, check: Check) -> tuple[RecordedTest, ...]:
        return tuple(read_results(self._file(check, "jsonl")).values())

    def _report(self, result: Result) -> None:
        mark = "ok" if result.ok else "FAILED"
        title = result.check.title
        if result.earlier_commit:
            title = f"passed earlier, at commit {result.earlier_commit}"
        line = f"{result.check.name:20} {mark:7} {result.seconds:6.1f} s  {title}"
        with self._progress.reporting() as counter:
            print(counter, line, flush=True)
            if not result.ok:
                print(f"    The whole log is in {os.path.relpath(self._file(result.check, 'log'))}")
                print_tail(result.output)


def main(arguments: Sequence[str]) -> int:
    """Run the checks named by `arguments` (default: all) and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.check", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="CHECK", help="run these checks only")
    parser.add_argument("--suite", choices=SUITES, default="test", help="the suite to run")
    parser.add_argument("--list", action="store_true", help="list the checks and stop")
    parser.add_argument("--resume", action="store_true", help="skip what passed in the last run")
    parser.add_argument("--workers", type=int, help="checks at once (default: by cores and memory)")
    options = parser.parse_args(arguments)
    workers = options.workers
    if workers is None:
        is_heavy = options.suite in ("test-all", "test-rotation", GATE)
        workers = default_workers(HEAVY_WORKER_BYTES if is_heavy else WORKER_BYTES)
    if workers < 1:
        parser.error(f"--workers must be at least 1, not {workers}")
    checks = SUITES[options.suite]
    if options.list:
        print("\n".join(f"{check.name:20} {check.title}" for check in checks))
        return 0
    known = dict.fromkeys(name for check in checks for name in (check.group, check.name))
    if unknown := sorted(set(options.names) - set(known)):
        parser.error(f"no check named {', '.join(unknown)}; choose from: {', '.join(known)}")
    names = options.names or known
    chosen = [check for check in checks if check.name in names or check.group in names]
    commit = current_commit()
    directory = LOGS / options.suite
    if options.suite == GATE and (refusal := gate_refusal(directory, resume=options.resume)):
        parser.exit(2, f"{refusal}\n")
    print(f"{options.suite} at commit {commit}, WORKERS={workers}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    started = time.perf_counter()
    cpu_before_s = machine_cpu_s()
    runner = CheckRunner(directory, current_commit, workers)
    try:
        results = runner.run_all(chosen, resume=options.resume)
    except KeyboardInterrupt:
        print(f"\ninterrupted; continue with: make {options.suite} RESUME=1")
        return 128 + signal.SIGINT
    print_slowest(results)
    if options.suite in ("test", "test-e2e"):
        print_long_parts(results)
    minutes = (time.perf_counter() - started) / 60
    cpu_minutes = (machine_cpu_s() - cpu_before_s) / 60
    print(f"{minutes:.1f} minutes, and {cpu_minutes:.1f} CPU-minutes on this machine")
    status = summarise(results, options.suite)
    if options.suite == GATE:
        return max(status, report_gate(directory, checks, commit, is_whole=not options.names))
    return status


def passed_commits(directory: Path) -> dict[str, str]:
    """Return the commit at which each check in a suite's directory has passed, by name."""
    records = directory.glob("*.passed")
    return {file.stem: json.loads(file.read_bytes())["commit"] for file in records}


def started_commits(directory: Path) -> dict[str, str]:
    """Return the commit at which each check in a suite's directory has last started, by name."""
    return {file.stem: file.read_text(encoding="utf-8") for file in directory.glob("*.started")}


def gate_refusal(directory: Path, *, resume: bool) -> str:
    """Return why the release gate cannot start or continue on this tree, or ""."""
    commit = current_commit()
    if not re.fullmatch("[0-9a-f]+", commit):
        return f"The gate tests one commit, but this tree is {commit}. Commit or remove them."
    if variables := " and ".join(filter(os.environ.get, REFUSED_BY_GATE)):
        return f"The gate runs all of its tests on this commit's code. Unset {variables}."
    others = {*started_commits(directory).values(), *passed_commits(directory).values()} - {commit}
    if resume and others:
        return (
            f"The gate was begun at commit {min(others)}, and this is {commit}. "
            f"Check out that commit, or begin again without RESUME: make {GATE}"
        )
    return ""


def report_gate(directory: Path, checks: Sequence[Check], commit: str, *, is_whole: bool) -> int:
    """Say whether all parts have passed on `commit`. Return 1 if they should have, but have not."""
    started, passed = started_commits(directory), passed_commits(directory)
    names = (check.name for check in checks)
    missing = [name for name in names if not started.get(name) == passed.get(name) == commit]
    if missing:
        print(f"the gate has NOT passed; not passed at commit {commit}: {' '.join(missing)}")
        return int(is_whole)
    print(f"the gate has passed at commit {commit}; to publish that, run: make record")
    return 0


def current_commit() -> str:
    """Return the ID of the commit, and say if the files differ from it."""

    def git(*arguments: str) -> str:
        command = ["git", *arguments]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout

    commit = git("rev-parse", "--short=10", "HEAD").strip() or "unknown"
    return f"{commit} with uncommitted changes" if git("status", "--porcelain") else commit


def machine_cpu_s() -> float:
    """Return the CPU time of all processes. That of our children would miss detached services."""
    user, nice, system = map(int, Path("/proc/stat").read_text(encoding="ascii").split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK")


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """Stop a check. SIGINT comes first, so that pytest stops its servers and prints its report."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(timeout=CLEANUP_S)
        os.killpg(process.pid, signal.SIGKILL)


def print_tail(log: str) -> None:
    """Print the end of a log, indented."""
    for line in log.encode(errors="backslashreplace").decode().splitlines()[-SHOWN_LINES:]:
        print(f"    {line[:SHOWN_COLUMNS]}", flush=True)


def print_slowest(results: Sequence[Result]) -> None:
    """Print the slowest tests of all checks."""
    tests = [test for result in results for test in result.tests]
    if tests:
        print("slowest tests, with their fixtures:")
    for test in sorted(tests, key=lambda test: -test.seconds)[:SHOWN_SLOWEST]:
        print(f"{test.seconds:8.1f} s  {test.name[:SHOWN_COLUMNS]}")


def print_long_parts(results: Sequence[Result]) -> None:
    """Name the parts that took longer than `LONG_PART_S`."""
    for result in results:
        if result.seconds > LONG_PART_S:
            print(
                f"SLOW {result.check.name} took {result.seconds:.0f} s, over {LONG_PART_S} s; "
                "make it cheaper, or split it in tools/checklist.py"
            )


def summarise(results: Sequence[Result], suite: str = "test") -> int:
    """Print skipped, flaky and failed tests and the total counts; return the exit status."""
    counts: Counter[str] = Counter()
    for result in results:
        skipped = [test for test in result.tests if test.outcome == "skipped"]
        reasons = Counter(f"{test.name.partition('::')[0]}: {test.log}" for test in skipped)
        for reason, count in reasons.items():
            print(f"SKIPPED [{count}] {reason[:SHOWN_COLUMNS]}")
        for test in result.failures:
            print(f"{'FLAKY' if result.ok else 'FAILED'} {test.name}")
            # The log of a failure is further up, where a shortened CI output may have lost it.
            print_tail(test.log if result.ok else "\n".join(ERROR_LINE.findall(test.log)[-3:]))
        counts.update(test.outcome for test in result.tests if test.outcome != "failed")
        if not result.ok:
            counts["failed"] += max(len(result.failures), 1)
        elif result.tests:
            counts["FLAKY"] += len(result.failures)
        else:
            counts["passed"] += 1
    failed = [result.check.name for result in results if not result.ok]
    if failed:
        # A fix is a new commit, so the gate must begin again.
        command = f"make {suite}" if suite == GATE else f"make {suite} RESUME=1"
        print(f"failed: {', '.join(failed)}; after a fix, run: {command}")
    shown = ["passed", "failed", *(kind for kind in ("skipped", "FLAKY") if counts[kind])]
    print(", ".join(f"{counts[kind]} {kind}" for kind in shown))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
