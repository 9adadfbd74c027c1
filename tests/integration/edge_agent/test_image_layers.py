"""What a node fetches again after a change of an image, and who can use a cached layer."""

import asyncio
import gzip
import re
import shutil
import tarfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pytest
import yaml

from edge_agent.node_disk.steps import Prepared
from edge_agent.sandbox.image import resolve
from edge_agent.software import images
from edge_agent.software.image_manifest import digest_of
from intertie.errors import CallerError, IntertieError, Reason
from tests.support.registry import (
    CREDENTIALS,
    Layer,
    Registry,
    busybox_layer,
    entry,
    layer,
    running_registry,
)
from tests.support.software_node import MIB, SoftwareNode, marker, read_marker, software_node
from tests.support.tutorial import ROOT
from tests.support.waiting import eventually


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[Registry]:
    with running_registry(tmp_path / "registry") as registry:
        yield registry


@pytest.fixture
def node() -> Iterator[SoftwareNode]:
    with software_node() as node:
        yield node


def push(registry: Registry, *layers: Layer, name: str = "app") -> str:
    return f"{registry.address}/{name}@{registry.push(name, *layers)}"


def host_path(prepared: Prepared, path: str) -> Path:
    assert prepared.image is not None
    return resolve(prepared.image.rootfs, path)


def of_archive(archive: bytes) -> Layer:
    return Layer(gzip.compress(archive), digest_of(archive))


async def test_only_new_layers_are_fetched(node: SoftwareNode, registry: Registry) -> None:
    base = busybox_layer()
    first = await node.stage(image=push(registry, base, marker("1")))
    image = push(registry, base, marker("2"), layer(entry("bin/.wh.vi")), name="second")
    second, same = await asyncio.gather(node.stage("other", image=image), node.stage(image=image))
    assert second == same
    assert (registry.requests(base), registry.requests(marker("2"))) == (1, 1)
    script = "cat /marker; ls /bin | grep -x vi || true"
    assert [await node.shell(each, script) for each in (first, second)] == ["1vi\n", "2"]
    assert node.cache.summary()[image] > host_path(second, "bin/busybox").stat().st_size


@pytest.mark.heavy
async def test_a_damaged_layer_is_replaced(node: SoftwareNode, registry: Registry) -> None:
    image = push(registry, marker("whole"), busybox_layer())
    prepared = await node.stage(image=image)
    for damage in ("write", "remove", "remove the entry", "description"):
        path = host_path(prepared, "marker")
        if damage == "write":
            path.write_text("wrong")
        elif damage == "remove":
            path.unlink()
        elif damage == "remove the entry":
            shutil.rmtree(path.parents[2], ignore_errors=True)
        else:
            next(node.directories.trees.glob("*/content/image.json")).write_text("{")
        prepared = await node.stage(image=image)
        assert await node.shell(prepared, "cat /marker") == "whole"
    assert registry.requests(busybox_layer()) == 1


@pytest.mark.heavy
async def test_only_unused_layers_are_evicted(node: SoftwareNode, registry: Registry) -> None:
    base, other = (layer(entry("marker", text * 4 * MIB)) for text in (b"a", b"b"))
    node.cache.max_bytes = 6 * MIB
    first = push(registry, base, layer(entry("one")))
    await node.stage(image=first)
    node.end_runs()
    running = await node.stage(image=push(registry, base, layer(entry("two"))))
    with pytest.raises(IntertieError) as failure:
        await node.stage(image=push(registry, other))
    assert (failure.value.reason, read_marker(running)[0]) == (Reason.CACHE_FULL, "a")
    node.end_runs()
    await node.stage(image=first)
    node.end_runs()
    await node.stage(image=push(registry, other))
    assert node.cache.summary().get(first, 0) < MIB
    node.end_runs()
    again = await node.stage(image=first)
    assert read_marker(again)[0] == "a"
    registry.stop()
    assert await node.stage(image=first) == again


@pytest.mark.heavy
@pytest.mark.parametrize("secret", [CREDENTIALS, ""])
async def test_naming_a_digest_does_not_yield_its_layer(
    node: SoftwareNode,
    registry: Registry,
    tmp_path: Path,
    secret: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The thief's registry serves a manifest with the layer's digests, but not its content."""
    monkeypatch.setattr(images, "RETRY_DELAYS_S", ())
    private = marker("secret")
    with running_registry(tmp_path / "unlisted") as unlisted:
        await node.stage(secret=secret, image=push(registry if secret else unlisted, private))
    image = push(registry, private, layer(entry("own")), name="thief")
    registry.blob_file(private).write_bytes(bytes(len(private.data)))
    for project, own in (("thief", ""), ("thief", "thief:password"), ("vision", "bob:password")):
        with pytest.raises(IntertieError, match="Digest did not match"):
            await node.stage(project, secret=own, image=image)


@pytest.mark.heavy
async def test_hostile_layers_fail_and_leave_the_cache_intact(
    node: SoftwareNode, registry: Registry
) -> None:
    good = marker("good")
    image = push(registry, good)
    before = await node.stage(image=image)
    archive = gzip.decompress(good.data)
    loop = entry("loop", type=tarfile.SYMTYPE, linkname="loop")
    xattrs = tarfile.TarInfo.create_pax_global_header({"SCHILY.xattr.user.a": "x" * 60_000})
    files = gzip.decompress(layer(*(entry(str(number)) for number in range(200))).data)
    node.images["max_size"] = 8 * MIB
    for message, hostile in {
        "does not match its diff_id": replace(marker("evil"), diff_id=good.diff_id),
        "invalid configuration": replace(good, diff_id="sha256:../../x"),
        "names no file": layer(entry("a/.wh...")),
        "replaces the root": layer(entry(".", type=tarfile.SYMTYPE, linkname="/")),
        "not a file of the image": layer(entry("a", type=tarfile.LNKTYPE, linkname="/etc/passwd")),
        "too many symbolic links": layer(loop, entry("loop/a")),
        "Not a directory": layer(entry("marker/a")),
        "truncated": of_archive(archive[:514]),
        "invalid header": of_archive(archive[:1024] + b"x" * 512 + archive),
        "header is larger": layer(entry("a", pax_headers={"comment": "x" * 2 * MIB})),
        "exceeded this node's limit": of_archive(archive + bytes(16 * MIB)),
        "this node's limit": of_archive(xattrs + files),
    }.items():
        with pytest.raises(CallerError, match=f"run.image: .*{message}"):
            await node.stage(image=push(registry, good, hostile))
    assert await node.stage(image=image) == before


@pytest.mark.heavy
async def test_a_layer_cannot_change_one_that_is_unpacked_with_it(
    node: SoftwareNode, registry: Registry
) -> None:
    hostile = layer(
        entry("a/first"),
        entry("a", type=tarfile.SYMTYPE, linkname="../0"),
        entry("a/marker", b"evil"),
        entry("b", type=tarfile.SYMTYPE, linkname="../0/marker"),
        entry("c", type=tarfile.LNKTYPE, linkname="b", mode=0),
        entry("b", b"evil"),
        entry("d", type=tarfile.LNKTYPE, linkname="marker", mode=0),
    )
    await node.stage("thief", image=push(registry, marker("good"), hostile))
    path = host_path(await node.stage(image=push(registry, marker("good"))), "marker")
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("good", 0o755)
    assert registry.requests(marker("good")) == 1


@pytest.mark.heavy
@pytest.mark.parametrize("has_root", [True, False])
async def test_many_layers_of_any_compression(
    node: SoftwareNode, registry: Registry, *, has_root: bool
) -> None:
    if not has_root:
        node.sandbox.helper_uid = None
    layers = [layer(entry(f"t/{n}", b"%d " % n), entry(f"t/.wh.{n - 3}")) for n in range(120)]
    plain, zstd = (gzip.decompress(each.data) for each in layers[-2:])
    layers[-2] = Layer(plain, digest_of(plain), "")
    layers[-1] = Layer(pa.compress(zstd, "zstd", asbytes=True), digest_of(zstd), "zstd")
    for top in ("cold", "warm"):
        image = push(registry, busybox_layer(), of_archive(b""), *layers, marker(top))
        output = await node.shell(await node.stage(image=image), "cat /t/* /marker")
        assert output == f"117 118 119 {top}"


@pytest.mark.heavy
async def test_the_recipe_for_a_pull_through_cache(registry: Registry, tmp_path: Path) -> None:
    page = (ROOT / "docs/tasks/environments.md").read_text()
    [server] = re.findall(r"^(# /etc/.*?)^```", page, re.DOTALL | re.MULTILINE)
    mirror = Registry(tmp_path / "mirror")
    mirror.config = yaml.safe_load(re.sub(r'https://[^"]+', f"http://{registry.address}", server))
    # The first name needs TLS and has no server, so only the mirror can provide it.
    origins = ("127.0.0.2:9", registry.address)
    content = marker("once")
    registry.push("app", content)

    async def pull_on_a_new_node(origin: str) -> int:
        with software_node() as node:
            node.mirrors = {origin: f"http://{mirror.address}"}
            assert read_marker(await node.stage(image=f"{origin}/app")) == "once"
        return registry.requests(content)

    try:
        mirror.start()
        await pull_on_a_new_node(origins[0])
        name = mirror.blob_file(content).parent.name
        await eventually(lambda: any(tmp_path.glob(f"mirror/**/_layers/sha256/{name}/link")))
        requests = registry.requests(content)
        assert await pull_on_a_new_node(registry.address) == requests
    finally:
        mirror.stop()
        mirror.http.close()
    assert await pull_on_a_new_node(registry.address) == requests + 1


@pytest.mark.heavy
async def test_a_registry_without_tls_must_be_listed(
    node: SoftwareNode, registry: Registry
) -> None:
    registry.push("plain", marker("plain"))
    # This address reaches the same server, but does not count as the node's own.
    address = registry.address.replace("127.0.0.1", "0.0.0.0")
    with pytest.raises(IntertieError, match=r"network.mirrors"):
        await node.stage(image=f"{address}/plain")
    node.mirrors = {address: f"http://{address}"}
    assert read_marker(await node.stage(image=f"{address}/plain")) == "plain"
