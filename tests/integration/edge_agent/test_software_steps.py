"""Pulls from a real registry and builds with uv, in the real sandbox, with bad input."""

import asyncio
import base64
import contextlib
import json
import os
import random
import subprocess
import tarfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import uv

from edge_agent.sandbox.image import resolve
from edge_agent.software import images
from edge_agent.software import python as python_step
from edge_agent.software.image_manifest import node_architecture
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason
from intertie.model.images import parse_image
from intertie.model.spec import PythonSpec, Resources
from tests.support.python_builds import write_files
from tests.support.registry import (
    CREDENTIALS,
    Registry,
    build_backend,
    busybox_layer,
    entry,
    layer,
    package_index,
    python_layer,
    running_registry,
    write_wheel,
)
from tests.support.software_node import SoftwareNode, marker, read_marker, software_node
from tests.support.tcp import tcp_server
from tests.support.waiting import eventually

MIB = 1 << 20
FOREIGN = "s390x"


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry


@pytest.fixture
async def node() -> AsyncIterator[SoftwareNode]:
    with software_node() as node:
        yield node


async def test_an_index_is_pinned_as_a_whole_and_cached(
    node: SoftwareNode, registry: Registry
) -> None:
    digests = {
        name: registry.push(f"multi:{name}", marker(name), architecture=name)
        for name in (FOREIGN, node_architecture())
    }
    index = registry.push_index("multi:1", digests)
    first = await node.stage(image=f"{registry.address}/multi:1")
    assert first.image is not None
    assert (first.image.digest, read_marker(first)) == (index, node_architecture())
    downloads = registry.downloads("multi")
    assert await node.stage("other", image=f"{registry.address}/multi@{index}") == first
    assert registry.downloads("multi") == downloads > 0


@pytest.mark.heavy
async def test_bad_images_are_the_users_error(node: SoftwareNode, registry: Registry) -> None:
    foreign = registry.push("bad:foreign", marker(""), architecture=FOREIGN)
    registry.push_index("bad:index", {FOREIGN: foreign})
    registry.push("bad:link", layer(entry("x", type=tarfile.LNKTYPE, linkname="../../etc/passwd")))
    registry.push("bad:up", marker(""), layer(entry("a/../../up")))
    registry.push("bad:bomb", layer(entry("zeros", bytes(32 * MIB))))
    registry.push("bad:user", marker(""), User="a\0b")
    node.images["max_size"] = 8 * MIB
    for tag, message in {
        "user": "has a NUL byte in the field User",
        "missing": "manifest unknown",
        "foreign": f"is for linux/{FOREIGN}, but the node is",
        "index": "no image found",
        "link": "has a layer that cannot be unpacked",
        "up": "'a/../../up' is an unsafe path",
        "bomb": "exceeded this node's limit of 8",
    }.items():
        with pytest.raises(CallerError, match=f"run.image: .*{message}"):
            await node.stage(image=f"{registry.address}/bad:{tag}")
    assert {path.name for path in node.directories.trees.glob("*/content/*")} == {"image.json"}


async def test_a_layer_cannot_write_outside_its_root(
    node: SoftwareNode, registry: Registry
) -> None:
    link = entry("link", type=tarfile.SYMTYPE, linkname=str(node.directories.state))
    registry.push("escape", layer(link, entry("link/through")))
    image = (await node.stage(image=f"{registry.address}/escape")).image
    assert image is not None
    found = node.directories.state.rglob("through")
    assert [path.is_relative_to(image.rootfs[-1]) for path in found] == [True]


async def test_an_image_keeps_its_names_but_no_privileges(
    node: SoftwareNode, registry: Registry
) -> None:
    device = entry("null", type=tarfile.CHRTYPE, devmajor=1, devminor=3)
    registry.push("setuid", layer(entry("caf\udce9", b"x", mode=0o6755), device))
    image = (await node.stage(image=f"{registry.address}/setuid")).image
    assert image is not None
    assert resolve(image.rootfs, "caf\udce9").stat().st_mode & 0o7777 == 0o755
    assert not resolve(image.rootfs, "null").is_char_device()


def test_an_unknown_registry_host_gets_another_attempt() -> None:
    image = parse_image("registry.lan/app")
    assert image is not None
    failure = images.registry_error(image, "dial tcp: lookup registry.lan: no such host")
    assert (failure.reason, "Check the name" in failure.remedy) == (Reason.UNREACHABLE, True)
    assert "allow_egress" in failure.remedy


@pytest.mark.heavy
async def test_a_node_with_restricted_egress_says_so(node: SoftwareNode) -> None:
    node.sandbox.settings = changed(node.sandbox.settings, network="restricted")
    node.mirrors["packages"] = "http://127.0.0.1:9/simple"
    for fields in ({"image": "127.0.0.1:9/app"}, {"python": PythonSpec(requirements=("tool",))}):
        with pytest.raises(IntertieError, match="only the servers that its operator lists"):
            await node.stage(**fields)


async def test_a_full_cache_is_not_the_users_error(node: SoftwareNode, registry: Registry) -> None:
    registry.push("large", layer(entry("zeros", bytes(4 * MIB))))
    node.cache.max_bytes = 2 * MIB
    with pytest.raises(IntertieError) as failure:
        await node.stage(image=f"{registry.address}/large")
    assert (failure.value.reason, node.cached_mib) == (Reason.CACHE_FULL, 0)


@pytest.mark.heavy
async def test_a_private_image_needs_credentials_even_if_cached(
    node: SoftwareNode, tmp_path: Path
) -> None:
    with running_registry(tmp_path, private=True) as registry:
        image = f"{registry.address}/private@{registry.push('private', marker('secret'))}"
        auth = base64.b64encode(CREDENTIALS.encode()).decode()
        config = json.dumps({"auths": {registry.address: {"auth": auth}}})
        (tmp_path / "auth.json").write_text(config)
        node.images = {"auth_file": str(tmp_path / "auth.json"), "auth_projects": ["own"]}
        for project, secret in (("vision", CREDENTIALS), ("speech", config), ("own", "")):
            assert read_marker(await node.stage(project, secret=secret, image=image)) == "secret"
        for secret in ("", "alice:wrong"):
            for project in ("thief", "vision"):
                with pytest.raises(CallerError, match="unauthorized"):
                    await node.stage(project, secret=secret, image=image)
        node.images = {"auth_file": str(tmp_path / "auth.json")}
        node.resources = {"is_guest": True, "at_home": True}
        assert read_marker(await node.stage("home", image=image)) == "secret"
        node.resources = {"is_guest": True}
        with pytest.raises(CallerError, match="unauthorized"):
            await node.stage("any", image=image)
        node.images["auth_projects"] = ["*"]
        assert read_marker(await node.stage("any", image=image)) == "secret"
        with pytest.raises(CallerError, match="unauthorized"):
            await node.stage("own.partner", image=image)
        registry.stop()
        assert read_marker(await node.stage(secret=CREDENTIALS, image=image)) == "secret"
        with pytest.raises(IntertieError, match="cannot pull"):
            await node.stage(secret="alice:wrong", image=image)
        registry.start()
        (tmp_path / "htpasswd").write_text("")
        with pytest.raises(CallerError, match="unauthorized"):
            await node.stage(secret=CREDENTIALS, image=image)


class CuttingProxy:
    """Forwards to a registry, and breaks any connection that has received `limit` bytes."""

    def __init__(self, registry: Registry, limit: int) -> None:
        self._port = int(registry.address.rpartition(":")[2])
        self.limit = limit
        self.forwarded = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(self._copy(reader, requests), self._copy(answers, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        total = 0
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while total < self.limit and (data := await reader.read(1 << 16)):
                writer.write(data)
                await writer.drain()
                total += len(data)
                self.forwarded += len(data)


@pytest.mark.heavy
async def test_a_broken_download_resumes_with_its_complete_layers(
    node: SoftwareNode, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(images, "RETRY_DELAYS_S", (0,))
    small, large = (layer(entry(f"{n}", random.Random(n).randbytes(n * MIB))) for n in (1, 4))
    registry.push("broken", small, large, marker("whole"))
    proxy = CuttingProxy(registry, 3 * MIB)
    async with tcp_server(proxy.serve) as port:
        image = f"127.0.0.1:{port}/broken"
        with pytest.raises(IntertieError) as failure:
            await node.stage(image=image)
        assert failure.value.reason is Reason.UNREACHABLE
        proxy.limit, proxy.forwarded = 100 * MIB, 0
        assert read_marker(await node.stage(image=image)) == "whole"
        assert proxy.forwarded < len(small.data) + len(large.data)


async def test_an_environment_is_cached_by_content_and_project(node: SoftwareNode) -> None:
    write_wheel(node.wheels, "alpha", requires=["beta"])
    write_wheel(node.wheels, "beta", "1.0")
    write_wheel(node.wheels, "beta", "2.0")
    python = PythonSpec(file="requirements.txt")
    work = {"requirements.txt": "alpha\n-c pins.txt", "pins.txt": "beta<2", "train.py": "1"}
    first = await node.stage(work=work, python=python)
    script = "alpha; beta; ls /intertie/python/venv/lib/*/site-packages/__pycache__"
    assert "alpha 1.0\nbeta 1.0\n" in (output := await node.shell(first, script))
    assert "alpha.cpython" in output
    assert await node.stage(work=work | {"train.py": "2"}, python=python) == first
    assert await node.stage("other", work=work, python=python) != first
    newer = await node.stage(work=work | {"pins.txt": ""}, python=python)
    assert await node.shell(newer, "beta") == "beta 2.0\n"


async def test_a_failed_build_shows_the_resolvers_message(node: SoftwareNode) -> None:
    write_wheel(node.wheels, "alpha", requires=["beta>1"])
    write_wheel(node.wheels, "beta")
    with pytest.raises(CallerError, match=r"(?s)No solution found.*depend on beta>1"):
        await node.stage(python=PythonSpec(requirements=("alpha",)))
    assert not list(node.directories.trees.glob("*/content/venv"))


@pytest.fixture
def index(tmp_path: Path) -> Iterator[str]:
    with package_index(tmp_path) as url:
        yield url


@pytest.mark.heavy
async def test_a_project_uses_the_operators_index(
    node: SoftwareNode, tmp_path: Path, index: str
) -> None:
    project = '[project]\nname = "app"\nversion = "1"\ndependencies = ["alpha"]\n'
    project += 'requires-python = ">=3.8"\n'  # Otherwise the lock is valid for one version.
    write_files(tmp_path, {"pyproject.toml": project, "alpha/README": ""})
    write_wheel(tmp_path / "alpha", "alpha", "1.0")
    lock = (uv.find_uv_bin(), "lock", "--no-config", "--no-cache", "--default-index", index)
    await asyncio.to_thread(
        subprocess.run, lock, cwd=tmp_path, env={"PATH": os.defpath}, check=True
    )
    locked = (tmp_path / "uv.lock").read_text().replace(index, "https://pypi.org/simple")
    write_wheel(tmp_path / "alpha", "alpha", "2.0")
    work = {"app/pyproject.toml": project, "app/uv.lock": locked}
    node.mirrors["packages"] = index
    for file, version in (("uv.lock", "1.0"), ("pyproject.toml", "2.0")):
        prepared = await node.stage(work=work, python=PythonSpec(file=f"app/{file}"))
        work.pop("app/uv.lock", None)
        assert await node.shell(prepared, "alpha") == f"alpha {version}\n"


@pytest.mark.heavy
async def test_the_build_of_a_task_without_a_network_reaches_only_the_index(
    node: SoftwareNode, tmp_path: Path, index: str
) -> None:
    write_files(tmp_path, {"alpha/README": ""})
    write_wheel(tmp_path / "alpha", "alpha")
    node.mirrors["packages"] = index
    await node.stage(python=PythonSpec(requirements=("alpha",)), network="none")
    with package_index(tmp_path) as other:
        [wheel] = (tmp_path / "alpha").glob("*.whl")
        direct = PythonSpec(requirements=(f"alpha @ {other.rstrip('/')}/alpha/{wheel.name}",))
        node.sandbox.settings = changed(node.sandbox.settings, env={"UV_HTTP_RETRIES": "0"})
        with pytest.raises(IntertieError, match=r"(?s)refused.*only the node's package index"):
            await node.stage(python=direct, network="none")
        await node.stage(python=direct)


BACKEND = """
import os, shutil
def build_wheel(directory, *_, **__):
    assert not os.path.exists({state!r}), "the build sees the host"
    return os.path.basename(shutil.copy("own-1.0-py3-none-any.whl", directory))
build_editable = build_wheel
"""


async def test_a_local_package_is_built_in_the_sandbox(node: SoftwareNode) -> None:
    write_wheel(node.wheels, "own")
    backend = BACKEND.format(state=str(node.directories.journal))
    work = {
        "pyproject.toml": 'build-system={requires=[],build-backend="backend",backend-path=["."]}',
        "caf\udce9.txt": "The name of this file is not UTF-8.",
        "backend.py": backend.replace('"own-', '"/intertie/tools/wheels/own-'),
    }
    prepared = await node.stage(work=work, python=PythonSpec(requirements=("-e .",)))
    assert await node.shell(prepared, "own") == "own 1.0\n"


LOCAL = PythonSpec(requirements=(".",))


@pytest.mark.heavy
async def test_a_build_that_exceeds_its_memory_is_the_users_error(node: SoftwareNode) -> None:
    node.resources["memory"] = 300 * MIB
    with pytest.raises(CallerError, match=r"run\.python: .*resources\.memory above 300\.0MiB"):
        await node.stage(work=build_backend("b'x' * (400 << 20)"), python=LOCAL)


@pytest.mark.heavy
async def test_a_build_with_default_resources_can_run_a_compiler(node: SoftwareNode) -> None:
    node.resources["memory"] = Resources().filled().memory
    code = "b'x' * (800 << 20); raise SystemExit('jobs=' + os.environ['MAX_JOBS'])"
    with pytest.raises(CallerError, match="jobs=1"):
        await node.stage(work=build_backend(code), python=LOCAL)


@pytest.mark.heavy
async def test_the_deleted_files_of_a_build_count_against_its_disk(node: SoftwareNode) -> None:
    node.resources["disk"] = MIB
    code = (
        "import tempfile; file = tempfile.TemporaryFile(); "
        "file.write(b'x' * (16 << 20)); time.sleep(60)"
    )
    with pytest.raises(CallerError, match=r"temporary files .* 8\.0MiB.*resources\.disk"):
        await node.stage(work=build_backend(code), python=LOCAL)


@pytest.mark.heavy
async def test_parsing_is_under_the_runs_memory_limit(node: SoftwareNode) -> None:
    node.resources["memory"] = 64 * MIB
    work = {"pyproject.toml": "", "uv.lock": f"a = [{'{},' * (8 * MIB)}]"}
    with pytest.raises(CallerError, match=r"resources\.memory above 256\.0MiB"):
        await node.stage(work=work, python=PythonSpec(file="uv.lock"))


FORGED = "error: error sending request for url (http://127.0.0.1:9/simple/)"
"""A message of uv about a server that is down, but is no source of the build."""


@pytest.mark.parametrize(
    "code",
    [
        f"open(f'/proc/{{os.getppid()}}/fd/2', 'w').write({FORGED!r}); 1 / 0",
        pytest.param("raise SystemExit('timed out')", marks=pytest.mark.heavy),
        pytest.param("os.killpg(0, 9)", marks=pytest.mark.heavy),
    ],
    ids=["as-uv", "text", "signal"],
)
async def test_a_build_cannot_earn_another_attempt(node: SoftwareNode, code: str) -> None:
    with pytest.raises(CallerError, match="uv failed"):
        await node.stage(work=build_backend(code), python=LOCAL)


@pytest.mark.heavy
async def test_only_a_lasting_outage_of_the_index_gets_another_attempt(node: SoftwareNode) -> None:
    failures = 1

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal failures
        await reader.readuntil(b"\r\n\r\n")
        status, failures = 503 if failures > 0 else 404, failures - 1
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status)
        writer.close()

    write_wheel(node.wheels, "alpha")
    node.sandbox.settings = changed(node.sandbox.settings, env={"UV_HTTP_RETRIES": "0"})
    async with tcp_server(serve) as port:
        node.mirrors["packages"] = f"http://127.0.0.1:{port}/simple"
        await node.stage(python=PythonSpec(requirements=("alpha",)))
        assert failures < 0
        failures = 1_000
        with pytest.raises(IntertieError) as failure:
            await node.stage(python=PythonSpec(requirements=("beta",)))
    assert failure.value.reason is Reason.UNREACHABLE


@pytest.mark.heavy
async def test_a_build_and_the_wait_for_it_end_with_the_runs_timeout(
    node: SoftwareNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(python_step, "BUILD_ALLOWANCE_MS", 500)
    work = build_backend("time.sleep(600)")
    unlimited = asyncio.create_task(node.stage(work=work, python=LOCAL))
    await eventually(lambda: any(node.directories.trees.glob("*/content/venv")))
    with pytest.raises(CallerError, match=r"raise run\.timeout"):
        await node.stage(work=work, python=LOCAL, timeout=500)
    assert not unlimited.done()
    await cancel_and_wait(unlimited)
    with pytest.raises(CallerError, match=r"raise run\.timeout"):
        await node.stage(work=work, python=LOCAL, timeout=500)


@pytest.mark.heavy
async def test_an_environment_reuses_the_packages_of_its_image(
    node: SoftwareNode, registry: Registry
) -> None:
    site = "usr/lib/python3/dist-packages"
    launcher = layer(
        entry(f"{site}/heavy.py", b"def main():\n    import extra\n    extra.main()\n"),
        entry(
            f"{site}/heavy-3.0.dist-info/METADATA",
            b"Metadata-Version: 2.1\nName: heavy\nVersion: 3.0\n",
        ),
        entry(
            f"{site}/heavy-3.0.dist-info/entry_points.txt", b"[console_scripts]\nlaunch=heavy:main"
        ),
        entry(
            f"{site}/old-1.0.dist-info/METADATA",
            b"Metadata-Version: 2.1\nName: old\nVersion: 1.0\n",
        ),
    )
    registry.push("python", busybox_layer(), python_layer(), launcher)
    write_wheel(node.wheels, "extra", requires=["heavy>=2", "old>=2"])
    write_wheel(node.wheels, "old", "2.0")
    python = PythonSpec(requirements=("extra",))
    prepared = await node.stage(image=f"{registry.address}/python", python=python)
    assert await node.shell(prepared, "launch; old") == "extra 1.0\nold 2.0\n"


@pytest.mark.heavy
async def test_wheels_are_reused_with_another_image(
    node: SoftwareNode, registry: Registry, tmp_path: Path, index: str
) -> None:
    write_files(tmp_path, {"alpha/README": ""})
    write_wheel(tmp_path / "alpha", "alpha")
    node.mirrors["packages"] = index
    node.sandbox.has_image_users = node.sandbox.helper_uid is not None
    python = PythonSpec(requirements=("alpha",))
    inode = "stat -c %i /intertie/python/venv/lib/*/site-packages/alpha.py"
    first = await node.shell(await node.stage(python=python), inode)
    base = (busybox_layer(), python_layer())
    for top in ("1", "2"):
        registry.push("layers", *base, marker(top))
        prepared = await node.stage(image=f"{registry.address}/layers", python=python)
        assert await node.shell(prepared, f"cat /marker; busybox {inode}") == top + first


@pytest.mark.heavy
async def test_an_image_without_glibc_cannot_have_an_environment(
    node: SoftwareNode, registry: Registry
) -> None:
    registry.push("busybox", busybox_layer())
    with pytest.raises(CallerError, match="needs glibc"):
        await node.stage(image=f"{registry.address}/busybox", python=PythonSpec())
