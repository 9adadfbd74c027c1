"""An environment file gives the same packages and variables on a node as with micromamba itself.

Python and jq come from conda-forge. The other packages are made here.
"""

import asyncio
import inspect
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from edge_agent.software import setup_venv
from intertie.base.programs import SYSTEM_PATH
from intertie.errors import CallerError, IntertieError, Reason
from intertie.model.site_network import CONDA, MIRROR_KINDS, SiteNetwork
from intertie.model.spec import PythonSpec
from tests.support.conda import local_channel, needs_micromamba
from tests.support.python_builds import BuildNode, build_node, tiny_project, write_files
from tests.support.registry import package_index, write_wheel

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900), needs_micromamba]

FILE = PythonSpec(file="environment.yml")
DESCRIBE = """
ls $CONDA_PREFIX/conda-meta | grep json
if [ -e $CONDA_PREFIX/bin/pip ]; then pip list --format=freeze; fi
echo "$RATE|$MODE|$TOOL_HOME|$XML_CATALOG_FILES|$VIRTUAL_ENV" | sed "s#$CONDA_PREFIX#PREFIX#g"
"""
PROJECT = """
name: research
prefix: /opt/miniconda3/envs/research
channels: [conda-forge, nodefaults]
dependencies:
  - python=3.12
  - conda-forge::jq
  - libxml2
  - six
  - sel(win): pywin32
  - pip:
      - -r more/requirements.txt
      - six
      - -e ..
variables: {RATE: 1.10, mode: a $b}
"""
TOOLS = "channels: [./channel]\ndependencies: [tool=1]"


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    root = tmp_path_factory.mktemp("index")
    for name in ("alpha", "beta", "six"):
        (root / name).mkdir()
        for version in ("1.0", "2.0"):
            write_wheel(root / name, name, version)
    with package_index(root) as url:
        yield url


@pytest.fixture
def node(index: str) -> Iterator[BuildNode]:
    # A site's cache of conda-forge can have a private address.
    with build_node(index, f"{urlsplit(MIRROR_KINDS[CONDA].origin).hostname}:443") as node:
        yield node


def with_micromamba(work: Path, file: str, index: str, script: str) -> str:
    env = {name: value for name, value in os.environ.items() if "_CA_" in name or "SSL" in name}
    env |= {"PATH": SYSTEM_PATH, "HOME": str(work.parent), "PIP_INDEX_URL": index}
    prefix = f"--prefix={work.with_name('env')}"
    program = str(shutil.which("micromamba"))
    subprocess.run([program, "create", "-qy", prefix, "-f", file], cwd=work, env=env, check=True)
    command = [program, "run", prefix, "sh", "-ec", script]
    return subprocess.check_output(command, cwd=work, env=env, text=True)


async def test_a_project_with_a_pip_section_and_then_an_edit_of_its_code(
    node: BuildNode, index: str, tmp_path: Path
) -> None:
    python = PythonSpec(file="envs/gpu.yaml")
    files = {python.file: PROJECT, "envs/more/requirements.txt": "alpha<2", **tiny_project("beta")}
    script = f"{DESCRIBE} jq --version; alpha; app"
    run = await node.build(python, files)
    write_files(tmp_path / "work", files)
    expected = await asyncio.to_thread(
        with_micromamba, tmp_path / "work", python.file, index, script
    )
    assert "1.10|a $b||file://PREFIX" in expected
    assert await run.shell(script) == expected
    assert "stale" not in await run.shell("python -vc 'import smtplib, six' 2>&1")
    write_files(Path(run.directories.work), {"setup_venv.py": inspect.getsource(setup_venv)})
    writable = await run.shell(
        "python -I setup_venv.py /tmp/v; /tmp/v/bin/pip list --format=freeze"
    )
    assert writable == await run.shell("pip list --format=freeze"), "as in a workspace"

    edited = await node.build(python, files | tiny_project("beta", "second"))
    assert await edited.shell(script) == expected.replace("first", "second")
    assert edited.prepared.mounts[0] == run.prepared.mounts[0], "only the project is built again"


@pytest.mark.parametrize(
    ("text", "command", "has_sandbox"),
    [
        (TOOLS, "tool; cat $CONDA_PREFIX/linked", True),
        (TOOLS, "tool; cat $CONDA_PREFIX/linked", False),
        ("dependencies: [python=3.7, pip: [alpha]]", "alpha", True),
    ],
    ids=["no python", "no sandbox", "old python"],
)
async def test_same_environment(
    node: BuildNode, index: str, tmp_path: Path, text: str, command: str, has_sandbox: bool
) -> None:
    if not has_sandbox:
        node.sandbox.unavailable = "turned off"
        node.sandbox.helper_uid = None
    files = {FILE.file: text, **local_channel("channel")}
    script = DESCRIBE + command
    run = await node.build(FILE, files)
    write_files(tmp_path / "work", files)
    expected = await asyncio.to_thread(with_micromamba, tmp_path / "work", FILE.file, index, script)
    assert await run.shell(script) == expected


async def test_an_edit_reuses_downloads_from_a_mirror(node: BuildNode, tmp_path: Path) -> None:
    write_files(tmp_path, local_channel("conda-forge"))
    with package_index(tmp_path) as mirror:
        node.sandbox.use_site(SiteNetwork(mirrors={"conda": mirror}))
        await node.build(FILE, {FILE.file: "dependencies: [tool=1, other]"})
        (tmp_path / "conda-forge/noarch/tool-1-0.tar.bz2").unlink()
        edited = await node.build(FILE, {FILE.file: "dependencies: [tool=1]"})
        assert await edited.shell("tool; ls $CONDA_PREFIX/bin") == "activated\ntool 1\ntool\n"
    with pytest.raises(IntertieError, match="micromamba failed") as outage:
        await node.build(FILE, {FILE.file: "dependencies: [tool=1]"}, principal="bob")
    assert outage.value.reason is Reason.UNREACHABLE


async def test_a_version_that_contradicts_the_file_is_refused(node: BuildNode) -> None:
    python = PythonSpec(file=FILE.file, version="3.11")
    with pytest.raises(CallerError, match="Could not solve"):
        await node.build(python, {FILE.file: "dependencies: [python=3.12]"})


async def test_activation_scripts_see_the_variables_of_each_run(node: BuildNode) -> None:
    files = {FILE.file: TOOLS, **local_channel("channel")}
    for root in ("/first", "/second"):
        run = await node.build(FILE, files, {"TOOL_ROOT": root})
        assert "TOOL_HOME" not in run.prepared.env, "a script must not apply twice"
        assert await run.shell("echo $TOOL_HOME", TOOL_ROOT=root) == f"activated\n{root}/tool\n"
    files[FILE.file] = TOOLS + "\nvariables: {TOOL_ROOT: /data}"
    run = await node.build(FILE, files)
    assert await run.shell("echo $TOOL_HOME") == "activated\n/data/tool\n"
