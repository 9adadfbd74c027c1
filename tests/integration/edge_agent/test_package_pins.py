"""A node installs the packages that the first node of a task has reported, or fails."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.errors import CallerError
from intertie.model.spec import PythonSpec
from tests.support.conda import local_channel, needs_micromamba
from tests.support.python_builds import BuildNode, build_node, write_files
from tests.support.registry import package_index, write_wheel
from tests.support.sweeps import commit_all

ALPHA = PythonSpec(requirements=("alpha",))
COPY_WHEEL = """
import glob, shutil
def build_wheel(directory, *_, **__):
    shutil.copy(wheel := max(glob.glob("*.whl")), directory)
    return wheel
"""


@pytest.fixture
def index(tmp_path: Path) -> Iterator[str]:
    for name in ("alpha", "beta"):
        (tmp_path / name).mkdir()
    write_wheel(tmp_path / "alpha", "alpha", requires=["beta"])
    write_wheel(tmp_path / "beta", "beta")
    with package_index(tmp_path) as url:
        yield url


@pytest.fixture
def node(index: str) -> Iterator[BuildNode]:
    with build_node(index) as node:
        yield node


async def test_a_pin_replaces_the_versions_that_a_node_has_cached(
    node: BuildNode, tmp_path: Path
) -> None:
    first = await node.build(ALPHA, {})
    assert first.pin == "alpha==1.0\nbeta==1.0"
    again = await node.build(ALPHA, {}, pin=first.pin)
    assert again.prepared.mounts == first.prepared.mounts

    write_wheel(tmp_path / "beta", "beta", "2.0")
    write_wheel(tmp_path / "beta", "beta", "3.0")
    pinned = await node.build(ALPHA, {}, pin="alpha==1.0\nbeta==2.0\nunused==1.0")
    assert await pinned.shell("beta") == "beta 2.0\n"


async def test_a_version_that_the_index_lacks_fails_the_build(node: BuildNode) -> None:
    with pytest.raises(CallerError, match=r"(?s)beta==0\.9.*task retry \S+ --from-start"):
        await node.build(ALPHA, {}, pin="alpha==1.0\nbeta==0.9")


@pytest.mark.heavy
async def test_a_project_gets_its_pinned_dependencies(node: BuildNode, tmp_path: Path) -> None:
    write_wheel(tmp_path / "beta", "beta", "2.0")
    files = {"pyproject.toml": 'project = {name = "app", version = "1", dependencies = ["alpha"]}'}
    python = PythonSpec(file="pyproject.toml")
    built = await node.build(python, files, pin="alpha==1.0\nbeta==1.0")
    assert await built.shell("beta") == "beta 1.0\n"


@pytest.mark.heavy
async def test_a_branch_that_has_moved_gives_the_pinned_commit(
    node: BuildNode, index: str, tmp_path: Path
) -> None:
    repository = tmp_path / "lib"

    def publish(version: str) -> None:
        backend = 'build-system={requires=[],build-backend="backend",backend-path=["."]}'
        write_files(repository, {"pyproject.toml": backend, "backend.py": COPY_WHEEL})
        write_wheel(repository, "lib", version)
        commit_all(repository)
        subprocess.run(["git", "-C", str(repository), "update-server-info"], check=True)

    python = PythonSpec(requirements=(f"lib @ git+{index}/lib/.git",))
    publish("1.0")
    first = await node.build(python, {})
    publish("2.0")
    later = await node.build(python, {}, principal="without-caches", pin=first.pin)
    assert await later.shell("lib") == "lib 1.0\n"


@pytest.mark.heavy
@needs_micromamba
async def test_conda_gets_its_pinned_versions(node: BuildNode) -> None:
    python = PythonSpec(file="environment.yml")
    files = local_channel("channel")
    files["environment.yml"] = "channels: [./channel]\ndependencies: [tool]"
    env = {"CONDA_OVERRIDE_CUDA": "12.4"}
    assert (await node.build(python, files, env)).pin == "conda:tool==2"
    built = await node.build(python, files, env, pin="conda:other==1\nconda:tool==1")
    assert built.pin == "conda:tool==1"
