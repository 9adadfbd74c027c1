"""A remote call gives what the local call gives, from a script, a package and a notebook.

The cases are in tests/data/functions/differential.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from importlib.metadata import distributions, version
from pathlib import Path

import pytest
import uv

import intertie
from tests.support.cluster import RealCluster, make_cluster
from tests.support.functions import SCRIPTS

pytestmark = pytest.mark.heavy

CASES = SCRIPTS / "differential"
LIBRARIES = ("numpy", "pandas", "pillow", "pyarrow")
INCLUDED = {
    "conf/a.txt": "",
    "run.sh": "#!/bin/sh\necho ran",
    "plugin.py": "from datasets.loading import NAME",
    "src/tables/rates.csv": "1,2",
    "beside.txt": "script",
    "app/beside.txt": "package",
}
MODULES = {
    "helper.py": "",
    "app/__init__.py": "",
    "app/__main__.py": "from .cases import main\nmain()",
    "src/tables/__init__.py": "",
    "datasets/loading.py": "NAME = 'local'",
}
NOTEBOOK = """
import ast, pathlib
from jupyter_client.manager import start_new_kernel

manager, kernel = start_new_kernel(startup_timeout=300)
try:
    for cell in ast.parse(pathlib.Path("cases.py").read_text()).body:
        reply = kernel.execute_interactive(ast.unparse(cell), timeout=500)
        assert reply["content"]["status"] == "ok", reply
finally:
    manager.shutdown_kernel()
"""
CALLERS = {"script": ["cases.py"], "package": ["-m", "app"], "notebook": ["-c", NOTEBOOK]}
FAIL_IN_A_LOCAL_NOTEBOOK = ("spawned_processes", "fork_server")


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install Jupyter's kernel and the libraries for the caller. This needs PyPI."""
    target = tmp_path_factory.mktemp("caller") / "site-packages"
    install = [uv.find_uv_bin(), "pip", "install", "-q", "--python", sys.executable]
    subprocess.run([*install, "--target", str(target), "ipykernel", *LIBRARIES], check=True)
    return target


def run_cases(
    cluster: RealCluster, project: Path, table: str, caller: str, packages: Path | None
) -> dict[str, object]:
    """Return the outcome of each case. The directory's name is "local" or "remote"."""
    source = (CASES / f"{table}.py").read_text()
    include = ["conf/*.txt", "options.json", *list(INCLUDED)[1:]]
    options = {"cpu": 1, "memory": "400MiB", "max_workers": 1, "timeout": 60, "include": include}
    if table == "libraries":
        installed = distributions(path=[str(packages)])
        pins = [f"{each.name}=={each.version}" for each in installed if each.name in LIBRARIES]
        options["requirements"] = sorted(pins)
    files = {"cases.py": source, "app/cases.py": source, "options.json": json.dumps(options)}
    for name, text in (INCLUDED | MODULES | files).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    (project / "run.sh").chmod(0o755)
    shutil.copy(CASES / "compare.py", project)
    env = {
        "WAY": project.name,
        "HOME": str(project),
        "INTERTIE_CONFIG": str(cluster.layout.context_file),
        "PYTHONPATH": os.pathsep.join(str(path) for path in (project / "src", packages) if path),
        "PYTHONDONTWRITEBYTECODE": "1",  # The local reload would miss two edits in one second.
    }
    command = [sys.executable, *CALLERS[caller]]
    subprocess.run(
        command, cwd=project, env=os.environ | env, check=True, timeout=600 if packages else 100
    )

    outcomes: dict[str, object] = json.loads((project / "outcomes.json").read_text())
    assert len(outcomes) == source.count("\n@case\n") + source.count("\n@scenario\n")
    return outcomes


def compare(
    cluster: RealCluster, directory: Path, table: str, caller: str, packages: Path | None = None
) -> None:
    # Two processes, because some local cases fork, which can deadlock beside gRPC's threads.
    local = run_cases(cluster, directory / "local", table, caller, packages)
    remote = run_cases(cluster, directory / "remote", table, caller, packages)
    for name in local:
        if caller == "notebook" and name in FAIL_IN_A_LOCAL_NOTEBOOK:
            local[name] = remote[name]
        assert str(local[name]).startswith("raised") == name.startswith("raises"), name
    different = {name: (local[name], remote[name]) for name in local if local[name] != remote[name]}
    assert not different, json.dumps(different, indent=1)


def test_a_script(cluster: RealCluster, tmp_path: Path) -> None:
    compare(cluster, tmp_path, "standard", "script")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("table", "caller"),
    [("standard", "package"), ("standard", "notebook"), *(("libraries", each) for each in CALLERS)],
)
def test_other_callers_and_libraries(
    cluster: RealCluster, tmp_path: Path, packages: Path, table: str, caller: str
) -> None:
    compare(cluster, tmp_path, table, caller, packages)


def test_workers_follow_the_requirements_file(
    cluster: RealCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("INTERTIE_CONFIG", str(cluster.layout.context_file))
    installed = intertie.function(version, requirements="requirements.txt", memory="400MiB")
    with closing(installed):
        for wanted in ("1.16.0", "1.17.0"):
            Path("requirements.txt").write_text(f"six=={wanted}")
            assert installed.remote("six") == wanted
