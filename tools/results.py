"""A pytest plug-in that records the result of each test as soon as it is known.

`tools/check.py` reads the file to count tests, list the slowest and repeat failed ones. Modules
that have passed according to the file are not run again, so an interrupted run can resume.
"""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

import pytest


@dataclass(slots=True)
class RecordedTest:
    """One run of a test.

    Attributes:
        name: pytest's node ID.
        outcome: `passed`, `failed` or `skipped`.
        seconds: Its duration, with the set-up and teardown of fixtures.
        log: The traceback and output of a failure, or the reason for a skip.
    """

    name: str
    outcome: str = "passed"
    seconds: float = 0.0
    log: str = ""


def read_results(path: Path) -> dict[str, RecordedTest]:
    """Return the latest result of each test in a file of JSON lines, which need not exist."""
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    tests = [RecordedTest(**json.loads(line)) for line in lines]
    return {test.name: test for test in tests}


def percent_done(path: Path) -> int | None:
    """Return the percentage of a running pytest's tests that have ended, or None if unknown."""
    try:
        total = int(path.with_suffix(".total").read_text(encoding="ascii"))
        ended = path.read_bytes().count(b"\n")
    except FileNotFoundError, ValueError:  # The tests are not collected yet.
        return None
    return 100 * ended // max(total, 1)


class _Recorder:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._running: dict[str, RecordedTest] = {}

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        # A module's tests can build on each other, so an unfinished module runs again as a whole.
        earlier = read_results(self._path)
        passed = {name for name, test in earlier.items() if test.outcome == "passed"}
        unfinished = {item.path for item in items if item.nodeid not in passed}
        self._path.write_text("", encoding="utf-8")
        self._path.with_suffix(".total").write_text(str(len(items)), encoding="ascii")
        for item in items:
            if item.path not in unfinished:
                self._append(earlier[item.nodeid])
        items[:] = [item for item in items if item.path in unfinished]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = self._running.setdefault(report.nodeid, RecordedTest(report.nodeid))
        test.seconds += report.duration
        if report.failed:
            test.outcome = "failed"
            sections = "".join(f"--- {title}\n{text}\n" for title, text in report.sections)
            test.log += f"{sections}{report.longreprtext}\n"
        elif isinstance(report.longrepr, tuple) and test.outcome != "failed":
            test.outcome = "skipped"
            test.log = report.longrepr[2].removeprefix("Skipped: ")
        if report.when == "teardown":
            self._append(self._running.pop(report.nodeid))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and read_results(self._path):
            session.exitstatus = pytest.ExitCode.OK

    def _append(self, test: RecordedTest) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(asdict(test)) + "\n")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--results FILE`."""
    parser.addoption("--results", type=Path, help="record the results in this file")


def pytest_configure(config: pytest.Config) -> None:
    """Start recording."""
    config.pluginmanager.register(_Recorder(config.getoption("results")))
