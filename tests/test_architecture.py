"""Architecture rules that import-linter cannot express.

These tests read source files or start a fresh interpreter; they import no service themselves.
"""

import ast
import configparser
import graphlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sources import parsed, product_modules, statements
from tools.environment import PACKAGES

ROOT = Path(__file__).resolve().parent.parent
SERVICES = ("federation", "regional", "edge_agent")
STUBS = "intertie.api"
SERVICE_PACKAGES = ("domain/__init__.py", "adapters/__init__.py")
SERVICE_MODULES = ("config.py", "app.py", "__main__.py")


def run_python(*arguments: str) -> str:
    """Run the environment's interpreter outside the checkout and return what it prints."""
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def imported_modules(path: Path) -> set[str]:
    """Return every name that a file imports, also in functions and under TYPE_CHECKING."""
    names = set()
    for node in statements(parsed(path)):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: import by absolute name"
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
    return names


def test_no_modules_import_each_other_in_a_cycle() -> None:
    paths = {name: path for name, path in product_modules().items() if not name.startswith(STUBS)}
    graph = {
        module: {
            name if name in paths else name.rpartition(".")[0] for name in imported_modules(path)
        }
        for module, path in paths.items()
    }
    assert graph["federation.app"] & paths.keys()
    graphlib.TopologicalSorter(graph).prepare()  # Raises CycleError, which lists the modules.


def test_no_layer_allows_imports_in_both_directions() -> None:
    rules = configparser.ConfigParser()
    rules.read(ROOT / ".importlinter", encoding="utf-8")
    layers = [line for rule in rules.values() for line in rule.get("layers", "").splitlines()]
    assert layers
    assert [layer for layer in layers if ":" in layer] == []


def test_the_import_rules_name_only_modules_that_exist() -> None:
    rules = (ROOT / ".importlinter").read_text(encoding="utf-8")
    named = set(re.findall(rf"\b(?:{'|'.join(PACKAGES)})(?:\.\w+)+", rules))
    assert named - product_modules().keys() == set()
    assert "unmatched_ignore_imports_alerting" not in rules


def test_importing_the_library_loads_nothing_heavy() -> None:
    program = "import sys, intertie; print(*{name.split('.')[0] for name in sys.modules})"
    loaded = set(run_python("-c", program).split())
    assert not loaded & {"grpc", "google", "pydantic", "sqlalchemy", "cryptography", "rich"}


def test_a_region_does_not_load_dependencies_of_other_services() -> None:
    program = "import sys, regional.__main__, regional.app; print(*sys.modules)"
    loaded = set(run_python("-c", program).split())
    assert not loaded & {"numpy", "asyncpg", "sqlalchemy.dialects.postgresql", "rich.console"}


def test_the_server_commands_load_no_service_until_one_runs() -> None:
    modules = [name for name in product_modules() if name.startswith("servercli.")]
    program = f"import sys, {', '.join(modules)}; print(*sys.modules)"
    assert not set(run_python("-c", program).split()) & set(SERVICES)


def test_the_server_commands_do_not_import_modules_by_name() -> None:
    """Neither mypy nor import-linter can follow a module name in a string."""
    for path in sorted((ROOT / "servercli").rglob("*.py")):
        assert not imported_modules(path) & {"importlib", "importlib.import_module"}, path


def test_the_supervisor_imports_the_standard_library_only() -> None:
    allowed = sys.stdlib_module_names
    for path in sorted((ROOT / "edge_agent" / "supervisor").rglob("*.py")):
        for name in imported_modules(path):
            inside = name.startswith("edge_agent.supervisor.")
            assert inside or name.split(".")[0] in allowed, f"{path.name} imports {name}"


def test_the_supervisor_runs_without_any_installed_package() -> None:
    modules = [
        ".".join(path.relative_to(ROOT).with_suffix("").parts)
        for path in sorted((ROOT / "edge_agent" / "supervisor").glob("*.py"))
        if path.stem not in {"__init__", "__main__"}
    ]
    program = f"import sys; sys.path.insert(0, {str(ROOT)!r})\n"
    program += "\n".join(f"import {module}" for module in modules)
    run_python("-I", "-S", "-c", program)


def test_the_supervisor_uses_no_thread_and_no_event_loop() -> None:
    banned = {"threading", "asyncio", "concurrent", "multiprocessing", "queue", "_thread"}
    for path in sorted((ROOT / "edge_agent" / "supervisor").rglob("*.py")):
        found = {name.split(".")[0] for name in imported_modules(path)} & banned
        assert not found, f"{path.name} imports {found}"


@pytest.mark.parametrize("service", SERVICES)
def test_each_service_has_the_standard_layout(service: str) -> None:
    missing = [
        name
        for name in (*SERVICE_PACKAGES, *SERVICE_MODULES)
        if not (ROOT / service / name).exists()
    ]
    assert not missing, f"{service} lacks {', '.join(missing)}"
