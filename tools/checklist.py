"""The suites of checks behind the `make test*` targets. `tools/check.py` runs them."""

import os
import secrets
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from tools.environment import CONDA_PREFIX, ML_VENV, ROOT, VENV

CHAOS = "tests/e2e/chaos/test_chaos.py"
COVERAGE = ROOT / ".tools" / "coverage"
SEEDS = 100
"""Number of simulator seeds in `make test`."""
SMOKE_TEST = "tests/e2e/test_smoke.py"
COVERAGE_TIMEOUT_S = 600
"""Timeout of one test under coverage, which makes Python code several times slower."""
PART_LIMIT_S = 5_400
"""Timeout of a check in `make test-all`. It is three times the longest expected duration."""


@dataclass(frozen=True, slots=True)
class Check:
    """A command that passes if it exits with status 0.

    Checks marked `concurrent` run two at a time; the rest run afterwards, one by one.
    `counts_tests` means that the command is pytest. The directory `coverage` is emptied first, and
    receives the coverage data.
    """

    name: str
    title: str
    command: tuple[str, ...]
    concurrent: bool = True
    counts_tests: bool = False
    coverage: Path | None = None
    limit_s: int = 300
    environment: Mapping[str, str] = field(default_factory=dict)


def _tool(name: str, *arguments: str) -> tuple[str, ...]:
    return (str(VENV / "bin" / name), *arguments)


def _module(name: str, *arguments: str) -> tuple[str, ...]:
    return (sys.executable, "-m", name, *arguments)


def _pytest(name: str, title: str, *arguments: str) -> Check:
    command = _module("pytest", "-q", "--no-header", "--durations=40", *arguments)
    return Check(name, title, command, concurrent=False, counts_tests=True, limit_s=2_400)


def _seeds(count: int, first: int = 0) -> Check:
    arguments = ("--first-seed", str(first), "--seeds", str(count), "--jobs", "2")
    title = f"{count} simulated federations under faults, from seed {first}"
    command = _module("tests.simulator", "fuzz", *arguments)
    return Check("seeds", title, command, concurrent=False, limit_s=max(900, 3 * count))


def _chaos(seconds: int) -> Check:
    check = _pytest("chaos", f"real processes under faults for {seconds} s", "-s", CHAOS)
    return replace(check, environment={"INTERTIE_CHAOS_S": str(seconds)})


def _with_coverage(check: Check) -> Check:
    command = _module("coverage", "run", *check.command[1:], f"--timeout={COVERAGE_TIMEOUT_S}")
    directory = COVERAGE / check.name
    environment = {**check.environment, "COVERAGE_FILE": str(directory / "data")}
    return replace(
        check, command=command, environment=environment, coverage=directory, limit_s=PART_LIMIT_S
    )


def _ignore(*paths: str) -> tuple[str, ...]:
    return tuple(f"--ignore={path}" for path in paths)


def _files(directory: str, *names: str) -> tuple[str, ...]:
    return tuple(f"tests/{directory}/test_{name}.py" for name in names)


def _parallel(name: str, title: str, *paths: str) -> Check:
    return _pytest(name, title, *_PARALLEL, "-m", "not alone and not heavy", *paths, *_REST)


def _heavy(name: str) -> Check:
    """Return the check of an entry of `_HEAVY`, without the paths that other entries name."""
    title, paths = _HEAVY[name]
    directories = tuple(f"{path}/" for path in paths)
    taken = [
        path for _, others in _HEAVY.values() for path in others if path.startswith(directories)
    ]
    environment = {
        "INTERTIE_TEST_ML_PYTHON": str(ML_VENV / "bin" / "python"),
        "PATH": f"{os.environ.get('PATH', os.defpath)}:{CONDA_PREFIX / 'bin'}",
    }
    check = _pytest(name, title, "-m", "heavy", *paths, *_ignore(*taken), *_REST)
    return replace(check, limit_s=PART_LIMIT_S, environment=environment)


_PARALLEL = ("-n", "3", "--dist", "loadscope", "--no-loadscope-reorder")
"""Three workers keep two CPUs busy, because many tests wait for timers.

Directories run one after another. An idle federation uses a tenth of a core, so the ones that the
end-to-end tests share must not outlive them.
"""
_REST = _ignore("tests/packaging", "tests/guest", CHAOS)

_LINT = (
    Check("mypy", "strict type check", _module("mypy", "--no-error-summary")),
    Check(
        "ruff", "style and likely errors", _tool("ruff", "check", "--output-format=concise", ".")
    ),
    Check("format", "formatting", _tool("ruff", "format", "--check", ".")),
    Check("layers", "import rules", _tool("lint-imports", "--no-cache")),
    Check("stubs", "client/intertie/api matches proto/", _module("tools.stubs", "--check")),
    Check("protocol-lint", "style of the protocol", _module("tools.protocol", "lint")),
    Check("protocol-break", "no breaking change", _module("tools.protocol", "breaking")),
    Check("generated", "generated documents are current", _module("tools.generated", "--check")),
)

_SITE = Check(
    "site",
    "the documentation site builds without warnings",
    _module("mkdocs", "build"),
    environment={"NO_MKDOCS_2_WARNING": "1"},
)
_WHEEL = replace(
    _pytest("wheel", "the built package, outside the checkout", "tests/packaging"),
    concurrent=True,
)
_TESTS = _parallel("tests", "tests that may share the machine")
_UNIT = _parallel(
    "unit", "unit, contract and simulation tests", *_ignore("tests/integration", "tests/e2e")
)
_INTEGRATION = _parallel("integration", "one real service at a time", "tests/integration")
_E2E = _parallel("e2e", "all services as real processes", "tests/e2e")
_ALONE = _pytest("tests-alone", "tests that measure real time", "-m", "alone and not heavy", *_REST)
_HEAVY: Mapping[str, tuple[str, tuple[str, ...]]] = {
    "heavy": ("heavy unit, contract and simulation tests", ("tests",)),
    "heavy-integration": ("heavy tests of one real service", ("tests/integration",)),
    "differential": ("comparisons with podman, pip, uv and others", ("tests/differential",)),
    "e2e-clusters": (
        "Slurm, Kubernetes and pilots",
        ("tests/e2e/operators", *_files("e2e", "pilots", "providers", "slurm")),
    ),
    "e2e-data": (
        "checkpoints, inputs, outputs and disks",
        (
            "tests/e2e/disks",
            *_files("e2e", "checkpoints", "copies", "data", "data_path", "pipeline_s3"),
            *_files("e2e", "pipelines", "s3", "s3_blob_root", "sharded_checkpoints"),
        ),
    ),
    "e2e-examples": (
        "the demo, the tutorials and the examples",
        (
            "tests/e2e/tour",
            *_files("e2e", "demo", "function_examples", "migration_guides"),
            *_files("e2e", "pytorch_examples", "tutorials"),
        ),
    ),
    "e2e-services": (
        "services, the console, tunnels, links and workspaces",
        (
            *("tests/e2e/console", "tests/e2e/services"),
            *_files("e2e", "links", "port_forward", "ssh_and_cp", "workspaces"),
        ),
    ),
    "e2e-faults": (
        "crashes, failing devices, recovery and upgrades",
        (
            "tests/e2e/chaos",
            *_files("e2e", "diagnosis", "function_failures", "health", "mixed_versions"),
            *_files("e2e", "preemption", "recovery", "region_clock", "shutdown", "upgrade"),
        ),
    ),
    "e2e-other": ("all other heavy end-to-end tests", ("tests/e2e",)),
    "sites-training": (
        "distributed training on separate hosts",
        _files("sites", "flower", "gangs", "launchers", "training"),
    ),
    "sites": ("all other tests on separate hosts", ("tests/sites",)),
}
"""Titles and paths of the checks with heavy tests. A file belongs to its most specific path."""
_GUEST = replace(
    _pytest("guest", "nodes on Debian's kernel and systemd", "tests/guest"),
    limit_s=10_800,  # The CPU is emulated, and the first run builds the images.
)
_PROPERTIES = replace(
    _pytest("properties", "property tests with new examples", *_PARALLEL, "-m", "hypothesis"),
    environment={"INTERTIE_TEST_EXPLORE": "1"},
)
_FAST = _pytest(
    "tests",
    "unit tests and one end-to-end task",
    *_PARALLEL,
    *("-m", "not heavy", SMOKE_TEST, "tests/unit", "tests/test_architecture.py"),
)
_MUTANTS = Check(
    "mutants",
    "the simulator detects every mutant",
    _module("tests.simulation.mutants", "--jobs", "2"),
    concurrent=False,
    limit_s=PART_LIMIT_S,
)
_COVERAGE = Check(
    "coverage",
    "minimum branch coverage in the parts unit, integration, e2e and alone",
    _module("tools.coverage_floor"),
    concurrent=False,
    limit_s=PART_LIMIT_S,  # It combines the data of thousands of processes.
)

PARTS: Mapping[str, tuple[Check, ...]] = {
    "static": (*_LINT, _SITE, _WHEEL),
    **{check.name: (_with_coverage(check),) for check in (_UNIT, _INTEGRATION, _E2E)},
    "alone": (_with_coverage(_ALONE), _with_coverage(_chaos(seconds=180))),
    "coverage": (_COVERAGE,),
    "simulator": (_seeds(1_000), _MUTANTS),
    **{name: (_heavy(name),) for name in _HEAVY},
    "guest": (_GUEST,),
}
"""The parts of `make test-all`. Only `coverage` depends on other parts."""

SUITES: Mapping[str, tuple[Check, ...]] = {
    "lint": _LINT,
    "fast": (*_LINT, _seeds(20), _FAST),
    "test": (*_LINT, _SITE, _WHEEL, _seeds(SEEDS), _TESTS, _ALONE, _chaos(seconds=45)),
    "all": tuple(check for checks in PARTS.values() for check in checks),
    "explore": (_PROPERTIES, _seeds(SEEDS, first=secrets.randbelow(10**9))),
}
"""The checks of `make lint`, `test-fast`, `test`, `test-all` and `explore`."""
