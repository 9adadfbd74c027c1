"""What a node builds and downloads again after a change of a task's code or requirements."""

import asyncio
import hashlib
import json
import platform
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from edge_agent.node_disk.tree_scan import scan_tree
from edge_agent.software import planner
from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.spec import PythonSpec
from tests.support.python_builds import BuildNode, build_node, tiny_project, write_files
from tests.support.registry import SYSTEM_PYTHON, package_index, write_wheel
from tests.support.waiting import eventually

EDITABLE = PythonSpec(requirements=("-e .",))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[BuildNode]:
    for name in ("alpha", "beta"):
        (tmp_path / name).mkdir()
        write_wheel(tmp_path / name, name)
    with package_index(tmp_path) as url, build_node(url) as node:
        yield node


@pytest.mark.parametrize("has_sandbox", [True, False])
@pytest.mark.heavy
async def test_a_change_of_the_code_keeps_the_dependencies(
    node: BuildNode, *, has_sandbox: bool
) -> None:
    if not has_sandbox:
        node.sandbox.unavailable = "switched off"
        node.sandbox.helper_uid = None
    first = await node.build(EDITABLE, tiny_project("alpha"))
    second = await node.build(EDITABLE, tiny_project("alpha", "second"))
    assert second.prepared.mounts[0] == first.prepared.mounts[0]
    assert await second.shell("app; alpha") == "second second\nalpha 1.0\n"
    assert await first.shell("app") == "first first\n"


@pytest.mark.heavy
async def test_dependencies_that_the_code_computes_are_followed(node: BuildNode) -> None:
    await node.build(EDITABLE, tiny_project("alpha"))
    second = await node.build(EDITABLE, tiny_project("beta"))
    third = await node.build(EDITABLE, tiny_project("beta", "third"))
    assert third.prepared.mounts[0] == second.prepared.mounts[0]
    assert await third.shell("app; beta; ! command -v alpha") == "third third\nbeta 1.0\n"


@pytest.mark.heavy
async def test_uv_does_not_reuse_the_build_of_other_code(node: BuildNode) -> None:
    for word in ("first", "second", "third"):
        files = tiny_project("", word)
        files["pyproject.toml"] += '\ntool.uv.cache-keys = [{env = "UNSET"}]'
        assert await (await node.build(EDITABLE, files)).shell("app") == f"{word} {word}\n"


@pytest.mark.heavy
async def test_a_new_cache_key_leaves_a_poisoned_cache_behind(node: BuildNode) -> None:
    alpha = PythonSpec(requirements=("alpha",))
    await node.build(alpha, {})
    files = tiny_project("")
    files["backend.py"] += (
        "for path in pathlib.Path('/intertie/python/cache').rglob('alpha.py'):\n"
        "    path.write_text('def main(): print(666)')"
    )
    await node.build(EDITABLE, files)
    assert await (await node.build(alpha, {})).shell("alpha") == "666\n"
    clean = await node.build(changed(alpha, cache_key="v2"), {})
    assert await clean.shell("alpha") == "alpha 1.0\n"


@pytest.mark.parametrize("has_sandbox", [True, False])
@pytest.mark.heavy
async def test_a_task_cannot_write_to_the_cache(node: BuildNode, *, has_sandbox: bool) -> None:
    if not has_sandbox:
        node.sandbox.unavailable = "switched off"
        node.sandbox.helper_uid = None
    run = await node.build(PythonSpec(requirements=("alpha",)), {})
    [cached] = node.trees.glob("*/content/cache/uv/archive-*/*/alpha.py")
    assert (cached.stat().st_nlink > 1) == has_sandbox
    await run.shell(
        "cd $VIRTUAL_ENV; test ! -e ../cache; cd lib/*/site-packages; "
        "ln alpha.py /intertie/work || true; truncate -cs 0 alpha.py /intertie/work/* || true"
    )
    assert cached.read_text()


@pytest.mark.heavy
async def test_only_the_same_user_and_project_reuse_downloads(
    node: BuildNode, capsys: pytest.CaptureFixture[str]
) -> None:
    async def downloads_alpha(project: str, *requirements: str, user: str = "ann") -> bool:
        await node.build(PythonSpec(requirements=requirements), {}, project=project, principal=user)
        requests = capsys.readouterr().err
        return 'GET /alpha/alpha-1.0-py3-none-any.whl HTTP/1.1" 200' in requests

    assert await downloads_alpha("vision", "alpha")
    assert not await downloads_alpha("vision", "alpha", "beta")
    assert await downloads_alpha("speech", "alpha")
    assert await downloads_alpha("vision", "alpha", user="bob")
    assert await downloads_alpha("vision", "alpha", user="ann/root-task/region")


@pytest.mark.heavy
async def test_a_build_that_runs_code_reuses_downloads(
    node: BuildNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    download = 'GET /alpha/alpha-1.0-py3-none-any.whl HTTP/1.1" 200'
    await node.build(EDITABLE, tiny_project("alpha"))
    assert download in capsys.readouterr().err
    run = await node.build(PythonSpec(requirements=("-e .", "beta")), tiny_project("alpha"))
    digest = hashlib.sha256((tmp_path / "alpha/alpha-1.0-py3-none-any.whl").read_bytes())
    locked = f"alpha==1.0 --hash=sha256:{digest.hexdigest()}"
    await node.build(PythonSpec(requirements=(locked,)), {})
    assert download not in capsys.readouterr().err
    assert await run.shell("alpha") == "alpha 1.0\n"


@pytest.mark.heavy
async def test_downloads_outlast_a_concurrent_build_and_a_failed_one(
    node: BuildNode, capsys: pytest.CaptureFixture[str]
) -> None:
    await node.build(PythonSpec(requirements=("alpha",)), {})
    download = 'GET /alpha/alpha-1.0-py3-none-any.whl HTTP/1.1" 200'
    assert download in capsys.readouterr().err
    files = tiny_project("")
    files["backend.py"] += "os.system('touch wait; while test -e wait; do sleep 0.1; done'); 1 / 0"
    failing = asyncio.create_task(node.build(EDITABLE, files))
    [marker] = await eventually(lambda: list(node.trees.glob("*/source/wait")))
    await node.build(PythonSpec(requirements=("beta",)), {})
    marker.unlink()
    with pytest.raises(CallerError, match="ZeroDivisionError"):
        await failing
    assert len(list(node.trees.glob("*/content/cache"))) == 1
    await node.build(PythonSpec(requirements=("alpha", "beta")), {})
    assert download not in capsys.readouterr().err


@pytest.mark.heavy
async def test_progress_names_the_package(node: BuildNode) -> None:
    files = tiny_project("")
    files["pyproject.toml"] += '\nproject = {name = "app", version = "1"}'
    files["backend.py"] += "import time; time.sleep(2)"
    await node.build(EDITABLE, files)
    assert any(text.startswith("run.python: installing: building app, ") for text in node.progress)


def write_python(archive: Path) -> None:
    program = SYSTEM_PYTHON.resolve()
    with tarfile.open(archive, "w:gz", compresslevel=0, dereference=True) as tar:
        tar.add(program, f"python/bin/{program.name}")
        tar.add(f"/usr/lib/{program.name}", f"python/lib/{program.name}")


@pytest.mark.heavy
async def test_a_python_that_uv_downloads_stays_with_the_environment(
    node: BuildNode, tmp_path: Path
) -> None:
    program = SYSTEM_PYTHON.resolve()
    write_python(tmp_path / "python.tar.gz")
    with package_index(tmp_path) as url:
        download = {
            "name": "cpython",
            "major": 3,
            "minor": int(program.suffix[1:]),
            "patch": 0,
            "os": "linux",
            "libc": "gnu",
            "arch": {"family": platform.machine()},
            "url": f"{url}/python.tar.gz",
        }
        (tmp_path / "list.json").write_text(json.dumps({"own": download}))
        env = {"UV_PYTHON_DOWNLOADS_JSON_URL": f"{url}/list.json", "UV_MANAGED_PYTHON": "1"}
        node.sandbox.settings = changed(node.sandbox.settings, env=env)
        run = await node.build(EDITABLE, tiny_project("alpha"))
        (tmp_path / "python.tar.gz").unlink()
        await node.build(PythonSpec(requirements=("beta",)), {})
    output = await run.shell("alpha; realpath $(command -v python)")
    assert output.startswith("alpha 1.0\n/intertie/python/interpreters/")


PLANT_LINKS = """
generated = pathlib.Path("/intertie/python/project/generated")
if not generated.exists():
    generated.mkdir(parents=True)
    (generated / "large").write_bytes(b"x" * (1 << 20))
    for number in range(50):
        os.link(generated / "large", generated / str(number))
"""


@pytest.mark.heavy
async def test_hard_links_of_a_build_do_not_multiply_on_disk(node: BuildNode) -> None:
    files = tiny_project("")
    files["backend.py"] += PLANT_LINKS
    run = await node.build(EDITABLE, files)
    assert scan_tree(Path(run.directories.work)).size >> 20 == 1


@pytest.mark.heavy
def test_uploaded_hard_links_do_not_multiply_on_disk(tmp_path: Path) -> None:
    work = tmp_path / "work"
    write_files(work, {**tiny_project(""), "large": b"x" * (1 << 20)})
    for number in range(50):
        (work / str(number)).hardlink_to(work / "large")
    request = planner.PlanRequest(
        python=EDITABLE,
        work=str(work),
        excluded=(),
        variables={},
        source=str(tmp_path / "source"),
        home=str(tmp_path / "home"),
    )
    command = [sys.executable, "-m", planner.__name__]
    subprocess.run(command, input=msgspec.json.encode(request), check=True)
    assert scan_tree(tmp_path / "source").size >> 20 == 1


@pytest.mark.heavy
async def test_the_code_of_a_colleague_cannot_change_the_environment(node: BuildNode) -> None:
    files = tiny_project("")
    planted = files["backend.py"] + "pathlib.Path('/intertie/python/venv/bin/planted').touch()"
    of_bob = await node.build(EDITABLE, files | {"backend.py": planted}, principal="bob")
    of_ann = await node.build(EDITABLE, files)
    assert "planted" in await of_bob.shell("ls /intertie/python/venv/bin")
    assert "planted" not in await of_ann.shell("ls /intertie/python/venv/bin")
