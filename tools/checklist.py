"""The checks that `make test` runs, as data; `tools/check.py` runs them."""

import os
import secrets
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from tools.environment import CONDA_PREFIX, ML_VENV, ROOT, VENV

CHAOS = "tests/integration/e2e/chaos/test_chaos.py"
COVERAGE_DATA = ROOT / ".tools" / "coverage" / "data"
SEEDS = 500
"""Seeds of the simulator that every run of all checks goes through."""


@dataclass(frozen=True, slots=True)
class Check:
    """One command whose exit status is the verdict.

    Checks marked `beside_others` run two at a time; the rest run afterwards, one by one.
    `counts_tests` means that the command is pytest. The directory `empties` is emptied first.
    """

    name: str
    title: str
    command: tuple[str, ...]
    beside_others: bool = True
    counts_tests: bool = False
    empties: Path | None = None
    limit_s: int = 300
    environment: Mapping[str, str] = field(default_factory=dict)


def _tool(name: str, *arguments: str) -> tuple[str, ...]:
    return (str(VENV / "bin" / name), *arguments)


def _module(name: str, *arguments: str) -> tuple[str, ...]:
    return (sys.executable, "-m", name, *arguments)


def _pytest(name: str, title: str, *arguments: str) -> Check:
    command = _module("pytest", "-q", "--no-header", "--durations=40", *arguments)
    return Check(name, title, command, beside_others=False, counts_tests=True, limit_s=2_400)


def _seeds(count: int, first: int = 0) -> Check:
    arguments = ("--first-seed", str(first), "--seeds", str(count), "--jobs", "2")
    title = f"{count} simulated federations under faults, from seed {first}"
    command = _module("intertie.twin", "fuzz", *arguments)
    return Check("seeds", title, command, beside_others=False, limit_s=900)


def _chaos(seconds: int) -> Check:
    check = _pytest("chaos", f"real processes under faults for {seconds} s", "-s", CHAOS)
    return replace(check, environment={"INTERTIE_CHAOS_S": str(seconds)})


def _with_coverage(check: Check) -> Check:
    command = _module("coverage", "run", *check.command[1:])
    return replace(check, command=command, environment={**check.environment, **_MEASURED})


_PARALLEL = ("-n", "2", "--dist", "loadscope")
_REST = ("--ignore=tests/packaging", f"--ignore={CHAOS}")
_MEASURED = {"COVERAGE_FILE": str(COVERAGE_DATA)}

_LINT = (
    Check("mypy", "types, strictly", _module("mypy", "--no-error-summary")),
    Check(
        "ruff", "style and likely errors", _tool("ruff", "check", "--output-format=concise", ".")
    ),
    Check("format", "formatting", _tool("ruff", "format", "--check", ".")),
    Check("layers", "who may import whom", _tool("lint-imports", "--no-cache")),
    Check("stubs", "intertie/api is what proto/ generates", _module("tools.stubs", "--check")),
    Check("protocol-lint", "style of the protocol", _module("tools.protocol", "lint")),
    Check("protocol-break", "no breaking change", _module("tools.protocol", "breaking")),
    Check("generated", "generated documents are fresh", _module("tools.generated", "--check")),
)

_WHEEL = replace(
    _pytest("wheel", "the built package, outside the checkout", "tests/packaging"),
    beside_others=True,
)
_TESTS = _pytest(
    "tests", "tests that may share the machine", *_PARALLEL, "-m", "not alone and not heavy", *_REST
)
_ALONE = _pytest("tests-alone", "tests that measure real time", "-m", "alone and not heavy", *_REST)
_HEAVY = replace(
    _pytest("heavy", "slow tests and third-party software", "-m", "heavy", *_REST),
    environment={
        "INTERTIE_TEST_ML_PYTHON": str(ML_VENV / "bin" / "python"),
        "PATH": f"{os.environ.get('PATH', os.defpath)}:{CONDA_PREFIX / 'bin'}",
    },
)
_PROPERTIES = replace(
    _pytest("properties", "property tests with new examples", *_PARALLEL, "-m", "hypothesis"),
    environment={"INTERTIE_TEST_EXPLORE": "1"},
)
_COVERAGE = Check(
    "coverage",
    "minimum branch coverage",
    _module("tools.coverage_floor"),
    beside_others=False,
    environment=_MEASURED,
)

SUITES: Mapping[str, tuple[Check, ...]] = {
    "lint": _LINT,
    "test": (*_LINT, _WHEEL, _seeds(SEEDS), _TESTS, _ALONE, _chaos(seconds=45)),
    "all": (
        *_LINT,
        _WHEEL,
        _seeds(SEEDS),
        replace(_with_coverage(_TESTS), empties=COVERAGE_DATA.parent),
        _with_coverage(_ALONE),
        _with_coverage(_chaos(seconds=180)),
        _HEAVY,
        _COVERAGE,
    ),
    "explore": (_PROPERTIES, _seeds(SEEDS, first=secrets.randbelow(10**9))),
}
"""The checks of `make lint`, `make test`, `make test-all` and `make explore`."""
