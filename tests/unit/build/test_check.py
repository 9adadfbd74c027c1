"""The check runner, with real pytest processes, and the division of the tests into suites."""

import ast
import contextlib
import itertools
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from tools.check import REFUSED_BY_GATE, CheckRunner, main, print_slowest, summarise
from tools.checklist import GATE, GUARANTEES, PROPERTIES_PART, SUITES, Check
from tools.environment import ROOT
from tools.workers import MAX_WORKERS, default_workers

Capture = pytest.CaptureFixture[str]
COUNTING = """
from pathlib import Path

def test_it():
    with Path(__file__).with_suffix(".runs").open("a") as runs:
        runs.write("x")
        assert runs.tell() > {failures}, "too early"
"""


class Project:
    """A directory with tests, in which the runner works."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def tests(self, files: dict[str, str]) -> Check:
        self.write(files)
        environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = (sys.executable, "-m", "pytest", "--rootdir=.")
        return Check("tests", "tests", command, tuple(files), environment=environment)

    def run(self, *checks: Check, commit: str = "c1", resume: bool = False) -> int:
        results = CheckRunner(self.root / "logs", lambda: commit, 3).run_all(checks, resume=resume)
        print_slowest(results)
        return summarise(results)

    def runs(self, file: str) -> int:
        return len((self.root / file).with_suffix(".runs").read_text())


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setattr("tools.check.ROOT", tmp_path)
    return Project(tmp_path)


def shell(name: str, script: str, limit_s: int = 60) -> Check:
    return Check(name, "a sample", ("sh", "-c", script), limit_s=limit_s)


def test_a_failing_command_fails_the_suite(project: Project, capsys: Capture) -> None:
    assert project.run(shell("good", "true"), shell("bad", "echo why; exit 1")) == 1
    lines = capsys.readouterr().out.splitlines()
    assert "    why" in lines
    assert lines[-1] == "1 passed, 1 failed"


def test_a_check_over_its_timeout_is_stopped(project: Project, capsys: Capture) -> None:
    assert project.run(shell("hangs", "exec sleep 600", limit_s=1)) == 1
    assert "ran longer than 1 s" in capsys.readouterr().out


def test_a_test_that_passes_the_second_time_is_flaky(project: Project, capsys: Capture) -> None:
    others = "import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('needs root')"
    check = project.tests({"test_a.py": others, "test_b.py": COUNTING.format(failures=1)})
    assert project.run(check) == 0
    output = capsys.readouterr().out
    assert "too early" in output.partition("FLAKY test_b.py::test_it\n")[2]
    assert "SKIPPED [1] test_a.py: needs root" in output
    assert " s  test_a.py::test_a" in output.partition("slowest")[2]
    assert output.splitlines()[-1] == "1 passed, 0 failed, 1 skipped, 1 FLAKY"


def test_a_check_of_the_guarantees_is_not_repeated(project: Project) -> None:
    file = "tests/e2e/chaos/test_a.py"
    assert project.run(project.tests({file: COUNTING.format(failures=1)})) == 1
    assert project.runs(file) == 1


def test_a_repeat_does_not_hide_a_crash_of_pytest(project: Project) -> None:
    crash = "import os\ndef test_it(): os._exit(1)"
    check = project.tests({"test_a.py": COUNTING.format(failures=1), "test_b.py": crash})
    assert project.run(check) == 1


def test_a_resumed_run_skips_only_what_has_passed(project: Project, capsys: Capture) -> None:
    files = {"test_a.py": COUNTING.format(failures=0), "test_b.py": COUNTING.format(failures=2)}
    once, tests = shell("once", "mkdir once"), project.tests(files)
    assert project.run(once, tests) == 1
    assert project.run(once, tests, commit="c2", resume=True) == 0
    assert list(map(project.runs, files)) == [1, 3]
    output = capsys.readouterr().out
    assert "passed earlier, at commit c1" in output
    assert output.splitlines()[-1] == "3 passed, 0 failed"
    assert project.run(once) == 1, "a new run starts from the beginning"


def test_a_group_selects_its_parts_and_slow_ones_are_named(
    project: Project, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    second = replace(shell("a-2", "test -e logs/test/a-1.passed"), after="a-1")
    checks = (shell("a-1", "sleep 0.2"), second, shell("a-b", "false"))
    monkeypatch.setattr("tools.check.SUITES", {"test": checks})
    monkeypatch.setattr("tools.check.LOGS", project.root / "logs")
    monkeypatch.setattr("tools.check.LONG_PART_S", 0)
    with mock.patch("signal.signal"):
        assert main(["--workers=2", "a"]) == 0
    output = capsys.readouterr().out
    assert "SLOW a-1 took" in output
    assert output.splitlines()[-1] == "2 passed, 0 failed"


def git(project: Project, arguments: str) -> None:
    identity = ("-c", "user.name=t", "-c", "user.email=t@example.org")
    subprocess.run(["git", *identity, *arguments.split()], cwd=project.root, check=True)


def gate(*arguments: str) -> object:
    try:
        with mock.patch("signal.signal"):
            return main([f"--suite={GATE}", "--workers=1", *arguments])
    except SystemExit as refusal:
        return refusal.code


def commit_gate(project: Project, monkeypatch: pytest.MonkeyPatch, *checks: Check) -> None:
    """Make the project a repository with one commit, whose release gate has these checks."""
    monkeypatch.setattr("tools.check.SUITES", {GATE: checks})
    monkeypatch.setattr("tools.check.LOGS", project.root / "logs")
    for variable in REFUSED_BY_GATE:
        monkeypatch.delenv(variable, raising=False)
    project.write({".gitignore": "logs\n__pycache__\n"})
    for arguments in ("init -q", "add .", "commit -qm first"):
        git(project, arguments)


def test_the_gate_does_not_resume_a_failed_part_at_another_commit(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"test_a.py": "def test_it(): pass", "test_b.py": "def test_it(): assert False"}
    commit_gate(project, monkeypatch, project.tests(files))
    assert gate() == 1
    project.write({"test_a.py": files["test_b.py"], "test_b.py": files["test_a.py"]})
    git(project, "commit -qam second")
    assert gate("--resume") == 2


def test_the_gate_does_not_count_a_part_whose_tests_were_all_skipped(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    skipped = "import pytest\ndef test_it(): pytest.skip('needs root')"
    commit_gate(project, monkeypatch, project.tests({"test_a.py": skipped}))
    assert gate() == 1


def test_the_gate_refuses_options_that_can_leave_tests_out(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"test_a.py": "def test_good(): pass\ndef test_bad(): assert False"}
    commit_gate(project, monkeypatch, project.tests(files))
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k good")
    assert gate() == 2


def test_the_gate_passes_only_on_one_unchanged_commit(
    project: Project, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = (shell("a", "true"), shell("b", "test ! -e logs/edit || echo >> .gitignore"))
    commit_gate(project, monkeypatch, *checks)
    assert gate("a") == 0
    assert "has NOT passed" in capsys.readouterr().out
    assert gate("--resume") == 0
    assert "the gate has passed" in capsys.readouterr().out

    git(project, "commit -q --allow-empty -m second")
    assert gate("--resume") == 2
    assert "was begun at commit" in capsys.readouterr().err
    project.write({"logs/edit": ""})
    assert gate() == 1, "the tree has changed during the run"
    assert gate() == 2


@pytest.mark.parametrize("is_terminal", [False, True])
def test_progress_is_shown_while_a_check_runs(
    project: Project, monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    waits = """
import os
def test_a(): pass
def test_b(): os.system("until grep -q 'running tests 50%' output; do sleep 0.1; done")
"""
    monkeypatch.setattr("tools.progress.LOG_INTERVAL_S", 0)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    path = project.root / "output"
    with path.open("w") as output, contextlib.redirect_stdout(output):
        monkeypatch.setattr(output, "isatty", lambda: is_terminal)
        assert project.run(replace(project.tests({"test_a.py": waits}), limit_s=60)) == 0
    separator = b"\r\x1b[K" if is_terminal else b"\n"
    assert b"%" + separator + b"[ 1/1] tests" in path.read_bytes()


@pytest.mark.parametrize(
    ("cores", "quota", "memory_gib", "expected"),
    [
        (2, "max", 64, 3),
        (64, "400000", 64, 6),
        (64, "50000", 64, 1),
        (64, "max", 9, 4),
        (64, "max", 512, MAX_WORKERS),
    ],
)
def test_workers_follow_the_cores_the_quota_and_the_memory(
    project: Project, cores: int, quota: str, memory_gib: int, expected: int
) -> None:
    project.write(
        {
            "proc/meminfo": f"MemAvailable: {memory_gib << 20} kB",
            "proc/self/cgroup": "0::/",
            "proc/self/mountinfo": "1 0 0:1 / /cgroup rw - cgroup2 none rw",
            "cgroup/cgroup.controllers": "cpu",
            "cgroup/cpu.max": f"{quota} 100000",
        }
    )
    with mock.patch("os.sched_getaffinity", return_value=set(range(cores))):
        assert default_workers(2 << 30, project.root) == expected


def test_every_check_has_a_unique_name() -> None:
    for checks in SUITES.values():
        assert len({check.name for check in checks}) == len(checks)


def module_marks(path: Path) -> set[str]:
    """Return the marks without arguments that all tests of a file have."""
    for node in ast.parse(path.read_text()).body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark":
            marks = node.value.elts if isinstance(node.value, ast.List) else [node.value]
            return {mark.attr for mark in marks if isinstance(mark, ast.Attribute)}
    return set()


def selects(check: Check, marks: set[str]) -> bool:
    terms = check.command[-1].split(" and ")
    return all((term.removeprefix("not ") in marks) != term.startswith("not ") for term in terms)


def test_every_test_belongs_to_exactly_one_part() -> None:
    quick = (*SUITES["test"], *SUITES["test-e2e"])
    parts = (*quick, *SUITES["test-all"], *SUITES["test-hosts"])
    repeating = (PROPERTIES_PART, "pgbouncer")
    checks = [check for check in parts if check.name not in repeating]
    for path in ROOT.glob("tests/**/*.py"):
        is_alone = re.search(r"mark\.alone", path.read_text()) is not None
        if not path.name.startswith("test_"):
            assert not is_alone, "only marks in test files are found"
            continue
        file = str(path.relative_to(ROOT))
        containing = [check for check in checks if file in check.tests]
        is_quick = any(file in check.tests for check in quick)
        common = set() if is_quick else module_marks(path)
        for marks in itertools.product(["", "heavy"], ["", "hosts"], ["", "alone" * is_alone]):
            assert sum(selects(check, {*marks, *common}) for check in containing) == 1, (
                path,
                marks,
            )


def test_no_test_that_the_guarantees_cite_is_repeated() -> None:
    assert [path for path in GUARANTEES if not (ROOT / path).exists()] == []
    page = (ROOT / "docs/internals/guarantees.md").read_text()
    cited = re.findall(r"tests/(?!simulator)\w+/[\w/]+(?:\.py)?", page)
    assert cited
    assert [path for path in cited if not f"{path}/".startswith(GUARANTEES)] == []


def test_each_slow_part_is_in_the_gate_or_in_the_rotation() -> None:
    gate, rotation = ({check.name for check in SUITES[name]} for name in (GATE, "test-rotation"))
    every = ("test", "test-e2e", "test-all", "test-hosts", "test-benchmarks")
    assert {check.name for name in every for check in SUITES[name]} <= gate ^ rotation


def test_each_benchmark_is_a_part() -> None:
    listed = re.findall(r"^\| `(.*?)` ", (ROOT / "bench/README.md").read_text(), re.MULTILINE)
    modules = [check.command[2] for check in SUITES["test-benchmarks"]]
    assert sorted(modules) == sorted(f"bench.{name}" for name in listed)
