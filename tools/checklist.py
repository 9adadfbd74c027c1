"""The suites of checks behind the `make test*` targets. `tools/check.py` runs them.

The tests are divided into parts, and each part is one pytest process. It imports only its own
tests, and starts each shared federation once. Long parts come first, so that all end together.
"""

import bisect
import functools
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from tools.benchmarks import SMALL_RUNS
from tools.environment import CONDA_PREFIX, ML_VENV, ROOT, TOOLS, VENV

GATE = "release-check"
"""The suite that must pass on one commit before a release."""
COVERAGE = TOOLS / "coverage"
GUARANTEES = (
    "tests/contract/etcd/",
    "tests/contract/metering/",
    "tests/contract/store/",
    "tests/e2e/chaos/",
    "tests/e2e/disks/",
    "tests/e2e/test_data_path.py",
    "tests/e2e/test_disconnect.py",
    "tests/e2e/test_etcd_loss.py",
    "tests/e2e/test_mixed_versions.py",
    "tests/e2e/test_money.py",
    "tests/e2e/test_saturated.py",
    "tests/e2e/test_two_regions.py",
    "tests/e2e/test_upgrade.py",
    "tests/e2e/tour/",
    "tests/integration/billing/",
    "tests/integration/commit_loop/",
    "tests/integration/edge_agent/test_survival.py",
    "tests/integration/etcd/",
    "tests/integration/federation/",
    "tests/integration/regional/",
    "tests/integration/replicas/",
    "tests/integration/supervisor/",
    "tests/simulation/",
    "tests/unit/failure/",
    "tests/unit/federation/",
    "tests/unit/metering/",
    "tests/unit/regional/",
    "tests/unit/runtime/",
    "tests/unit/wire/",
)
"""The tests of docs/internals/guarantees.md. A rare failure is what they look for, so they are
never repeated."""


@dataclass(frozen=True, slots=True)
class Check:
    """A command that passes if it exits with status 0.

    Attributes:
        tests: The test files, if the command is pytest.
        alone: Whether it runs with nothing beside it, after the other checks.
        after: An earlier check that must end first, if it runs at all.
        limit_s: Its timeout, which only protects against hangs.
    """

    name: str
    title: str
    command: tuple[str, ...]
    tests: tuple[str, ...] = ()
    alone: bool = False
    after: str = ""
    limit_s: int = 2_400
    environment: Mapping[str, str] = field(default_factory=dict)

    @property
    def group(self) -> str:
        """The name that selects all numbered parts, such as `unit` for `unit-2`."""
        return re.sub(r"-\d+$", "", self.name)


Parts = Mapping[str, tuple[str, tuple[str, ...]]]
"""The title and the paths of each part. A file belongs to the part with the most specific path."""


def _tool(name: str, *arguments: str) -> tuple[str, ...]:
    return (str(VENV / "bin" / name), *arguments)


def _module(name: str, *arguments: str) -> tuple[str, ...]:
    return (sys.executable, "-m", name, *arguments)


def _files(directory: str, names: str) -> tuple[str, ...]:
    return tuple(f"tests/{directory}/test_{name}.py" for name in names.split())


_TEST_FILES = [str(path.relative_to(ROOT)) for path in sorted(ROOT.glob("tests/**/test_*.py"))]


def _pytest(name: str, title: str, marks: str, files: list[str]) -> Check:
    assert files, f"{name} has no test files"
    return Check(name, title, _module("pytest", "-q", "--no-header", "-m", marks), tuple(files))


def _divide(parts: Parts, marks: str) -> tuple[Check, ...]:
    owners = {path: name for name, (_, paths) in parts.items() for path in paths}
    files: dict[str, list[str]] = {name: [] for name in parts}
    for file in _TEST_FILES:
        path = max(filter(file.startswith, owners), key=len)
        files[owners[path]].append(file)
    return tuple(_pytest(name, title, marks, files[name]) for name, (title, _) in parts.items())


def _without_slow_files(check: Check) -> Check:
    """Leave out files whose first mark is for a slow suite. Importing them would waste time."""
    mark = re.compile(rb"^pytestmark = \[?\s*pytest\.mark\.(heavy|hosts)[],\n]", re.MULTILINE)
    files = (file for file in check.tests if not mark.search((ROOT / file).read_bytes()))
    return replace(check, tests=tuple(files))


def _split(check: Check) -> list[Check]:
    """Divide a check into numbered parts at its entries in `_SPLITS`."""
    starts = sorted(f"tests/{path}" for path in _SPLITS.get(check.name, ()))
    if not starts:
        return [check]
    parts = []
    for index in range(len(starts) + 1):
        name = f"{check.name}-{index + 1}"
        files = tuple(file for file in check.tests if bisect.bisect(starts, file) == index)
        assert files, f"{name} has no test files; remove an entry from _SPLITS"
        parts.append(replace(check, name=name, tests=files))
    return parts


def _only_alone(check: Check) -> Check:
    files = tuple(file for file in check.tests if b"mark.alone" in (ROOT / file).read_bytes())
    return replace(check, tests=files, alone=True)


def _alone(name: str, title: str, marks: str) -> Check:
    return _only_alone(_pytest(name, title, marks, _TEST_FILES))


def _slow(check: Check) -> Check:
    """Give a check more time and examples, and the software that only the slow suites install."""
    environment = {
        "INTERTIE_TEST_ML_PYTHON": str(ML_VENV / "bin" / "python"),
        "INTERTIE_TEST_THOROUGH": "1",
        "INTERTIE_CHAOS_S": "180",
        "PATH": f"{os.environ.get('PATH', os.defpath)}:{CONDA_PREFIX / 'bin'}",
    }
    return replace(check, limit_s=10_800, environment={**environment, **check.environment})


def _seeds(name: str, count: int, first: int) -> Check:
    arguments = ("--first-seed", str(first), "--seeds", str(count), "--jobs", "1")
    title = f"{count} simulated federations under faults, from seed {first}"
    return Check(name, title, _module("tests.simulator", "fuzz", *arguments))


def _partner_seeds(name: str, count: int, first: int) -> Check:
    arguments = ("--partners", "--first-seed", str(first), "--seeds", str(count))
    title = f"{count} simulated pairs of federations that share regions, from seed {first}"
    return Check(name, title, _module("tests.simulator", "fuzz", *arguments))


@functools.cache
def _commit_seed() -> int:
    """Return the seed that the commit's ID selects, so that nobody picks it."""
    found = subprocess.run(
        ["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    return 0 if found.returncode else int(found.stdout[:7], 16)


def _commit_seeds(part: int) -> Check:
    """Return one half of the commit's 500 seeds."""
    check = _seeds(f"commit-seeds-{part + 1}", 250, _commit_seed() + 250 * part)
    return replace(check, title="simulated federations under faults, from the commit's ID")


def _benchmark(module: str, title: str, arguments: str) -> Check:
    """Run a benchmark with nothing beside it, because most of them fill the machine."""
    name = f"bench-{re.sub('[._]', '-', module)}"
    return _slow(Check(name, title, _module(f"bench.{module}", *arguments.split()), alone=True))


def _with_coverage(check: Check) -> Check:
    """Measure a pytest run. Coverage makes Python code several times slower."""
    command = _module("coverage", "run", *check.command[1:], "--timeout=600")
    environment = {"COVERAGE_FILE": str(COVERAGE / "data")}
    return replace(check, command=command, environment=environment, limit_s=10_800)


_MYPY = _module("mypy", "--no-error-summary")
# The last part checks every file. Each part finds the results of the earlier ones in mypy's cache.
_LIBRARY_TYPES = Check("mypy-1", "strict type check of serverlib", (*_MYPY, "serverlib"))
_SERVICE_TYPES = Check(
    "mypy-2",
    "strict type check of the services",
    (*_MYPY, "federation", "regional", "edge_agent"),
    after="mypy-1",
)
_ALL_TYPES = Check("mypy-3", "strict type check of all other code", _MYPY, after="mypy-2")
_QUICK_LINT = (
    Check(
        "ruff", "style and likely errors", _tool("ruff", "check", "--output-format=concise", ".")
    ),
    Check("format", "formatting", _tool("ruff", "format", "--check", ".")),
    Check("lua", "likely errors in the gateway's Lua", ("luacheck", "-q", "regional")),
    Check("layers", "import rules", _tool("lint-imports", "--no-cache")),
    Check("stubs", "client/intertie/api matches proto/", _module("tools.stubs", "--check")),
    Check("protocol-lint", "style of the protocol", _module("tools.protocol", "lint")),
    Check("protocol-break", "no breaking change", _module("tools.protocol", "breaking")),
    Check("generated", "generated documents are current", _module("tools.generated", "--check")),
)
_LINT = (_LIBRARY_TYPES, *_QUICK_LINT, _SERVICE_TYPES, _ALL_TYPES)

_SITE = Check(
    "site",
    "the documentation site builds without warnings",
    _module("mkdocs", "build"),
    environment={"NO_MKDOCS_2_WARNING": "1"},
)

_PARTS: Parts = {
    "e2e": ("all services as real processes, in one shared federation", ("tests/e2e/",)),
    "agent": (
        "real agents and supervisors",
        ("tests/integration/edge_agent/", "tests/integration/supervisor/"),
    ),
    "servers": (
        "a real federation or region",
        ("tests/integration/federation/", "tests/integration/regional/"),
    ),
    "integration": ("all other tests of one real service", ("tests/integration/",)),
    "unit": ("one module or domain", ("tests/unit/",)),
    "conventions": (
        "architecture and conventions of the code",
        ("tests/test_architecture.py", "tests/test_tidy.py"),
    ),
    "smoke": ("a task through every service, as real processes", _files("e2e", "smoke")),
    "e2e-devices": (
        "federations with simulated devices or pilots",
        (
            *_files("e2e", "device_load devices health pilots preemption providers recovery"),
            *_files("e2e", "tariffs variants"),
        ),
    ),
    "e2e-regions": (
        "federations with several regions, or with sources of data and software",
        _files("e2e", "checkpoint_waits copies data data_path software two_regions warm_inputs"),
    ),
    "e2e-services": ("a federation that runs services", ("tests/e2e/services/",)),
    "contract": ("each implementation of an interface", ("tests/contract/",)),
    "releases": ("a real state of each release", ("tests/releases/",)),
    "other": ("separate hosts, and comparisons with other tools", ("tests/",)),
    "simulation": ("federations in virtual time", ("tests/simulation/",)),
}
_SPLITS = {
    "e2e": ("e2e/test_debugging", "e2e/test_interrupted_results", "e2e/test_save_now"),
    "agent": (
        "integration/edge_agent/test_exact_disk",
        "integration/edge_agent/test_real_region",
        "integration/edge_agent/test_sandbox",
        "integration/edge_agent/test_staging",
    ),
    "servers": (
        "integration/federation/test_console_tasks",
        "integration/federation/test_notifications",
        "integration/regional/test_console",
    ),
    "integration": ("integration/etcd", "integration/joining/test_login", "integration/serving"),
    "unit": ("unit/federation", "unit/fingerprint", "unit/residency"),
    "e2e-devices": ("e2e/test_providers",),
    "e2e-regions": ("e2e/test_data_path", "e2e/test_two_regions"),
    "contract": ("contract/store",),
    "other": ("sites",),
    "simulation": ("simulation/test_captures",),
}
"""Where the next numbered part starts, among a part's files in alphabetical order.

Aim for two minutes on two cores. More parts cost time for imports and shared federations.
"""
_HEAVY_PARTS: Parts = {
    "heavy-same-result": (
        "interrupted ML programs, compared with local runs",
        ("tests/differential/same_result/",),
    ),
    "heavy-demo": ("the demo and the tour", ("tests/e2e/tour/", *_files("e2e", "demo"))),
    "heavy-clients": (
        "the README's steps, and clients without our code",
        _files("e2e", "charge_feed first_steps open_protocol stock_generators"),
    ),
    "heavy-tutorials": (
        "tutorials, guides and remote functions",
        _files("e2e", "function_examples function_failures migration_guides tutorials"),
    ),
    "heavy-large-model": ("a sharded fine-tune and its service", _files("e2e", "large_model")),
    "heavy-pytorch": (
        "PyTorch examples, and their failures",
        _files("e2e", "diagnosis pytorch_examples recovery runtime torchrun_example"),
    ),
    "heavy-gangs": (
        "real gangs, and shared directories",
        _files("e2e", "gang_programs gang_sizes shared_directories"),
    ),
    "heavy-frameworks": ("gangs of more training frameworks", _files("e2e", "gang_frameworks")),
    "heavy-launchers": ("launchers on separate hosts", _files("sites", "gangs launchers")),
    "heavy-training": (
        "trainings and workspaces that change their site",
        _files("sites", "flower stalled_gang training workspaces"),
    ),
    "heavy-wan": (
        "slow and failing links between hosts",
        _files("sites", "checkpoint_import large_files links slow_moves spillover wan"),
    ),
    "heavy-replicas": (
        "replicas of the federation, with etcd and PostgreSQL",
        ("tests/integration/replicas/", *_files("sites", "replicas")),
    ),
    "heavy-sites": ("all other tests on separate hosts", ("tests/sites/",)),
    "heavy-services": ("services and the console", ("tests/e2e/console/", "tests/e2e/services/")),
    "heavy-workspaces": (
        "workspaces, tunnels and links",
        (
            *_files("e2e", "links port_forward ssh_and_cp submit_from_inside workspace_files"),
            *_files("e2e", "workspaces"),
        ),
    ),
    "heavy-checkpoints": (
        "checkpoints and disks",
        (
            "tests/e2e/disks/",
            *_files("e2e", "checkpoints going_back interrupted_results move_cost"),
        ),
    ),
    "heavy-copies": (
        "lost, leaving and untrusted regions",
        _files("e2e", "checkpoint_waits copies handover store_upgrade trusted_regions"),
    ),
    "heavy-releases": (
        "backups of each release, PostgreSQL and expired certificates",
        ("tests/releases/",),
    ),
    "heavy-install": (
        "installation from the wheels and from a git URL",
        _files("packaging", "offline_install wheel"),
    ),
    "heavy-software": ("images, packages and reruns", _files("e2e", "software")),
    "heavy-data": (
        "inputs and outputs",
        _files("e2e", "data data_path files pipeline_s3 pipelines s3 s3_blob_root warm_inputs"),
    ),
    "heavy-devices": (
        "simulated devices and pilots",
        (
            *_files("e2e", "device_computation device_load device_quota devices gpu_software"),
            *_files("e2e", "health late_driver owner pilots preemption providers variants"),
        ),
    ),
    "heavy-e2e": ("all other heavy end-to-end tests", ("tests/e2e/",)),
    "heavy-agent": ("real agents", ("tests/integration/edge_agent/",)),
    "heavy-integration": ("all other tests of one real service", ("tests/integration/",)),
    "heavy-images": ("comparisons with podman", _files("differential", "builds images")),
    "heavy-differential": ("comparisons with pip, uv and others", ("tests/differential/",)),
    "heavy-other": ("all other heavy tests", ("tests/",)),
}
_HOST_PARTS: Parts = {
    "bundle": (
        "the bundle on this host",
        (*_files("guest", "bundle bundle_upgrade"), *_files("sites", "large_model")),
    ),
    "lab": ("one lab, and three that share", _files("sites", "lab three_labs")),
    "lab-operations": ("an upgrade, backups and restores of a lab", _files("sites", "run_a_lab")),
    "lab-aging": ("failing upgrades and long outages of a lab", _files("sites", "aging_lab")),
    "lab-upgrade": ("two labs upgrade one after the other", _files("sites", "rolling_upgrade")),
    "lab-skip-release": ("two labs skip a release", _files("sites", "upgrade")),
    "slurm": ("pilots on Slurm", _files("e2e", "slurm slurm_bundle")),
    "clusters": ("Kubernetes, and the contract of providers", ("tests/",)),
    "guest-units": ("limits in systemd units", _files("guest", "units")),
    "guest-reboots": (
        "restarts, reboots and uninstalling",
        _files("guest", "agent_restart shutdown unit_life_cycle"),
    ),
    "guest-files": (
        "disk quotas and shared directories",
        _files("guest", "disk_quotas shared_directories"),
    ),
    "guest-desktop": ("the demo in a desktop terminal", _files("guest", "desktop")),
    "guest-bundles": ("the bundle on Debian 11 and on aarch64", _files("guest", "arm debian11")),
    "guest": ("all other tests on Debian's kernel and systemd", ("tests/guest/",)),
}

_QUICK = "not heavy and not hosts"
_GROUPS = (
    *_divide(_PARTS, f"{_QUICK} and not alone"),
    _alone("alone", "tests that measure real time", f"{_QUICK} and alone"),
)
_TESTS = tuple(part for group in _GROUPS for part in _split(_without_slow_files(group)))
_SEEDS = _seeds("seeds", 20, first=0)
_HEAVY_ALONE_PARTS: Parts = {
    "heavy-chaos": (
        "chaos, and failing disks and stores",
        ("tests/", "tests/e2e/chaos/", "tests/e2e/disks/"),
    ),
    "heavy-alone": ("outages and idle stops in real time", ("tests/e2e/",)),
}
PROPERTIES_PART = "properties"
_PROPERTY_FILES = [file for file in _TEST_FILES if b"hypothesis" in (ROOT / file).read_bytes()]
_POSTGRES_FILES = [
    file
    for file in _TEST_FILES
    if file.startswith(("tests/contract/store/", "tests/integration/replicas/"))
    or b"running_postgres" in (ROOT / file).read_bytes()
]
_PGBOUNCER = replace(
    _pytest("pgbouncer", "the tests of PostgreSQL, behind PgBouncer", "not hosts", _POSTGRES_FILES),
    environment={"INTERTIE_TEST_PGBOUNCER": "1"},
    alone=True,
)
_HEAVY = (
    *_divide(_HEAVY_PARTS, "heavy and not hosts and not alone"),
    *(_seeds(f"more-seeds-{first}", 245, first) for first in range(20, 1_000, 245)),
    _partner_seeds("partner-seeds", 200, first=0),
    Check("mutants", "the simulator detects every mutant", _module("tests.simulation.mutants")),
    _pytest(
        PROPERTIES_PART,
        "property tests with more examples",
        f"{_QUICK} and not alone",
        _PROPERTY_FILES,
    ),
    *map(_only_alone, _divide(_HEAVY_ALONE_PARTS, "heavy and not hosts and alone")),
    _PGBOUNCER,
)
_PROPERTIES = Check(
    "properties",
    "property tests with new examples",
    _module("pytest", "-q", "-n", "2", "-m", "hypothesis"),
    environment={"INTERTIE_TEST_EXPLORE": "1"},
)
_FLOORS = Check("floors", "minimum branch coverage", _module("tools.coverage_floor"), alone=True)

_FAST_GROUPS = ("unit", "conventions", "smoke")
_FAST_TESTS = tuple(check for check in _TESTS if check.group in _FAST_GROUPS)
# The parts of mypy are apart, so that no worker waits for the previous one.
_FAST = (
    *(_LIBRARY_TYPES, *_FAST_TESTS[:2]),
    *(_SERVICE_TYPES, *_FAST_TESTS[2:4]),
    *(_ALL_TYPES, *_FAST_TESTS[4:]),
    *(_SEEDS, *_QUICK_LINT),
)
_END_TO_END = tuple(check for check in _TESTS if check.group not in _FAST_GROUPS)
_ALL = (*map(_slow, _HEAVY), _SITE)
_SHARING_HOSTS = ("lab", "lab-operations", "lab-aging", "lab-upgrade", "lab-skip-release", "slurm")
"""These parts of `test-hosts` may run at the same time as others. The rest need all cores."""
_HOSTS = tuple(
    replace(_slow(each), alone=each.name not in _SHARING_HOSTS)
    for each in _divide(_HOST_PARTS, "hosts")
)
_TRIALS = (
    _benchmark("undisturbed", "interrupted programs have their undisturbed results", "--seed 1"),
    _benchmark(
        "consortium", "three labs under faults, from the commit's ID", f"--seed {_commit_seed()}"
    ),
)
_BENCHMARKS = (
    *_TRIALS,
    *(_benchmark(name, "it runs to its end", arguments) for name, arguments in SMALL_RUNS.items()),
)
_SLOW = (*_ALL, *_HOSTS, *_BENCHMARKS)
_GATE_PARTS = (
    *("heavy-demo", "heavy-clients", "heavy-gangs", "heavy-replicas", "heavy-chaos"),
    *("heavy-install", "heavy-software"),
    *("partner-seeds", "mutants", "site"),
    *("lab", "lab-operations", "lab-upgrade", "slurm", "guest"),
    *(check.name for check in _TRIALS),
)
"""The slow parts of the release gate. All others run in rotation."""

SUITES: Mapping[str, tuple[Check, ...]] = {
    "lint": _LINT,
    "test": _FAST,
    "test-e2e": _END_TO_END,
    "test-all": _ALL,
    "test-hosts": _HOSTS,
    "test-benchmarks": _BENCHMARKS,
    GATE: (
        *_FAST,
        *(check for check in (*_HOSTS, *_ALL, *_TRIALS) if check.name in _GATE_PARTS),
        *map(_commit_seeds, range(2)),
        *_END_TO_END,
    ),
    "test-rotation": tuple(check for check in _SLOW if check.name not in _GATE_PARTS),
    "coverage": (*map(_with_coverage, _TESTS), _FLOORS),
    "explore": (_PROPERTIES, _seeds("seeds", 100, first=secrets.randbelow(10**9))),
}
"""The checks of each target of the Makefile."""
