"""An environment has the same files after other builds as on a node with an empty cache."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.model.spec import PythonSpec
from tests.support.python_builds import (
    BuildNode,
    build_node,
    tiny_project,
    write_files,
)
from tests.support.registry import package_index, write_wheel

pytestmark = pytest.mark.heavy

_DESCRIBE = """python -I -S - <<'END'
import hashlib, marshal, pathlib
from importlib.util import source_from_cache
for path in sorted(pathlib.Path("/intertie/python").rglob("*")):
    data = path.read_bytes() if path.is_file() else b""
    if path.suffix == ".pyc":
        source = pathlib.Path(source_from_cache(path)).read_bytes()
        assert marshal.loads(data[16:]) == compile(source, "", "exec"), path
        data = b""
    print(path, path.lstat().st_mode, hashlib.sha256(data).hexdigest())
END
python -vc 'import alpha' 2>&1 | grep 'alpha.*pyc matches'"""


@pytest.fixture
def index(tmp_path: Path) -> Iterator[str]:
    for name in ("alpha", "beta", "gamma"):
        (tmp_path / name).mkdir()
        for version in ("1.0", "2.0"):
            write_wheel(tmp_path / name, name, version, ["gamma"] if name == "beta" else [])
    with package_index(tmp_path) as url:
        yield url


async def compare_with_cold(warm: BuildNode, index: str, *requirements: str) -> None:
    python = PythonSpec(requirements=requirements)
    with build_node(index) as cold:
        expected = await (await cold.build(python, {})).shell(_DESCRIBE)
    assert await (await warm.build(python, {})).shell(_DESCRIBE) == expected


def stored_bytecode(node: BuildNode) -> dict[Path, tuple[str, int]]:
    """Return the name and mtime of each cached bytecode file. Paths differ between builds."""
    paths = node.trees.glob("*/content/cache/bytecode/*")
    return {path: (path.name, path.stat().st_mtime_ns) for path in paths}


async def test_adding_removing_and_unpinning(index: str) -> None:
    with build_node(index) as node:
        await node.build(PythonSpec(requirements=("alpha==1.0",)), {})
        first = stored_bytecode(node)
        await compare_with_cold(node, index, "alpha==1.0", "beta")
        assert len(set(stored_bytecode(node).values()) - set(first.values())) == 2, (
            "only beta and gamma"
        )
        await compare_with_cold(node, index, "alpha")
        for path in stored_bytecode(node):
            path.write_bytes(path.read_bytes().replace(b"2.0", b"6.6"))
        await compare_with_cold(node, index, "alpha", "gamma")


async def test_a_source_package_is_compiled_again_only_for_other_variables(
    index: str, tmp_path: Path
) -> None:
    project = tiny_project("")
    project["backend.py"] += "pathlib.Path('/intertie/python/compiled').touch()"
    write_files(tmp_path / "app-1", project)
    shutil.make_archive(str(tmp_path / "app/app-1"), "gztar", tmp_path, "app-1")

    async def compiles(other: str, flags: str) -> bool:
        run = await node.build(PythonSpec(requirements=("app", other)), {}, {"CFLAGS": flags})
        return "compiled" in await run.shell("ls /intertie/python")

    with build_node(index) as node:
        assert await compiles("alpha", "-O1")
        assert not await compiles("beta", "-O1")
        assert await compiles("beta", "-O2")
