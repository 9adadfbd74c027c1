"""The supervisor imports only its own package and lightweight standard library modules."""

import subprocess
import sys
from pathlib import Path

import edge_agent.supervisor
from edge_agent.supervisor import launch

PACKAGE = Path(edge_agent.supervisor.__file__).parent
MODULES = sorted(
    "edge_agent.supervisor." + str(path.relative_to(PACKAGE).with_suffix("")).replace("/", ".")
    for path in PACKAGE.rglob("*.py")
    if not path.stem.startswith("__")
)
BANNED = ("threading", "asyncio", "subprocess", "dataclasses", "inspect", "pathlib", "ssl")


def loaded(*modules: str) -> set[str]:
    code = (
        f"import sys; sys.path.append({str(PACKAGE.parent.parent)!r})\n"
        + "".join(f"import {name}\n" for name in modules)
        + "print('\\n'.join(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", code], capture_output=True, text=True, check=True
    )
    return set(done.stdout.split())


def test_supervisor_loads_only_standard_library() -> None:
    names = loaded(*MODULES)
    foreign = {
        name
        for name in names
        if name.partition(".")[0] not in sys.stdlib_module_names
        and name not in ("edge_agent", "edge_agent.supervisor", "__main__", "sitecustomize")
        and not name.startswith("edge_agent.supervisor.")
    }
    assert foreign == set()


def test_supervisor_loads_no_heavy_modules() -> None:
    needed = loaded("ctypes")  # imports `threading` from Python 3.14 on, but starts no thread
    assert not (loaded("edge_agent.supervisor.main") - needed) & set(BANNED)


def test_supervisor_starts_without_site_packages() -> None:
    command = launch.command("state")
    assert command[:3] == [sys.executable, "-I", "-S"]
    usage = subprocess.run(command[:4], capture_output=True, text=True, check=False)
    assert usage.returncode == 2
    assert usage.stderr.startswith("usage: supervisor STATE_DIR")
