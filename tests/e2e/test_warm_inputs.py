"""Remote inputs are fetched by file and once for a region, and equal those of a cold start."""

import hashlib
import random
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from intertie.model.spec import DataItem, Gang
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, last_run, make_cluster
from tests.support.hubs import Hub
from tests.support.waiting import eventually
from tests.support.web_server import WebServer

AGENTS = ("agent-1", "agent-2")


@pytest.fixture(scope="module")
def web(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebServer]:
    server = WebServer(tmp_path_factory.mktemp("web"))
    yield server
    server.close()


@pytest.fixture
def hub(web: WebServer) -> Iterator[Hub]:
    respond = web.respond
    yield Hub(web)
    web.respond = respond


@pytest.fixture(scope="module")
def cluster(web: WebServer) -> Iterator[RealCluster]:
    cluster = make_cluster()
    cluster.change("region", "retention", max_input_bytes="16MiB")
    certificate = str(shutil.copy(web.certificate, cluster.layout.root))
    for name in AGENTS:
        cluster.change(name, "timing", transfer_stall="1s")
        env = {"SSL_CERT_FILE": certificate, "HF_ENDPOINT": web.url("")}
        env["MODELSCOPE_ENDPOINT"] = web.url("")
        cluster.change(name, "sandbox", allow_egress=[web.address], env=env)
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


async def read_on_both_nodes(
    user: User, uri: str, files: Mapping[str, bytes], token: str = ""
) -> Task:
    """Run a gang that succeeds only if each rank has exactly these files."""
    sums = (f"{hashlib.sha256(files[name]).hexdigest()}  ./{name}" for name in sorted(files))
    script = 'cd data/x && test "$(find . -type f | LC_ALL=C sort | xargs sha256sum)" = "$1"'
    data = (DataItem(name="x", uri=uri),)
    task = await user.submit(
        script,
        "\n".join(sums),
        data=data,
        env={"HF_TOKEN": token, "MODELSCOPE_API_TOKEN": token},
        attempts=1,
        large=True,
        gang=Gang(nodes=2),
    )
    return await user.wait(task, 120)


async def check(user: User, uri: str, files: Mapping[str, bytes], token: str = "") -> None:
    task = await read_on_both_nodes(user, uri, files, token)
    assert task.state is TaskState.SUCCEEDED, task.message


def cached(cluster: RealCluster, pattern: str) -> list[Path]:
    paths = list(cluster.layout.root.glob(f"agent-*/trees/[!.]*/content/{pattern}"))
    assert paths
    return paths


def empty_node_caches(cluster: RealCluster) -> None:
    for path in cached(cluster, "files"):
        shutil.rmtree(path)


async def test_two_nodes_fetch_each_changed_file_once(user: User, hub: Hub) -> None:
    files = {"weights": random.Random(0).randbytes(9 << 20), "a/b": b"1", "a/c": b"2", "d": b"3"}
    hub.commit("team/edited", files)
    await check(user, "hf://team/edited", files)
    assert hub.take_downloads() == sorted(files)

    del files["d"]
    files |= {"a/b": b"4", "d/new": b"5", "empty": b""}
    hub.commit("team/edited", files)
    await check(user, "hf://team/edited", files)
    assert hub.take_downloads() == ["a/b", "d/new"]


async def test_download_is_measured_and_a_cache_hit_is_not(user: User, web: WebServer) -> None:
    web.files["/large"] = bytes(33 << 20)
    data = (DataItem(name="x", uri=web.url("/large")),)
    rates = []
    for _ in range(2):  # The second gang finds the input on both nodes.
        task = await user.submit("true", data=data, large=True, gang=Gang(nodes=2))
        rates.append(last_run(await user.wait(task, 120)).fetch_rates)
    assert [list(each) for each in rates] == [["data[0]"], []]
    assert rates[0]["data[0]"] > 0


@pytest.mark.heavy
async def test_damage_on_a_node_or_in_the_region_is_repaired(
    user: User, hub: Hub, cluster: RealCluster
) -> None:
    files = {"fragile": random.Random(1).randbytes(3 << 20), "config": b"{}"}
    hub.commit("team/damaged", files)
    await check(user, "hf://team/damaged", files)
    hub.take_downloads()

    for path in cached(cluster, "files/fragile"):
        path.write_bytes(bytes(3 << 20))
    await check(user, "hf://team/damaged", files)
    assert hub.take_downloads() == []

    empty_node_caches(cluster)
    blobs = cluster.layout.process("region").glob("blobs/**/*")
    (blob,) = (path for path in blobs if path.is_file() and files["fragile"] in path.read_bytes())
    blob.write_bytes(bytes(blob.stat().st_size))
    await check(user, "hf://team/damaged", files)
    assert set(hub.take_downloads()) == {"fragile"}
    await eventually(lambda: blob.exists() and files["fragile"] in blob.read_bytes())


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("scheme", "token"), [("hf", ""), ("hf", "valid"), ("modelscope", "valid")]
)
async def test_a_pinned_input_needs_no_origin(
    user: User, hub: Hub, cluster: RealCluster, scheme: str, token: str
) -> None:
    files = {"weights": f"for {token}".encode()}
    uri = f"{scheme}://team/pinned@{hub.commit('team/pinned', files)}"
    await check(user, uri, files, token)
    hub.status = 503
    await check(user, uri, files, token)

    cluster.crash("region")
    cluster.heal()
    empty_node_caches(cluster)
    await check(user, uri, files, token)

    if token:
        colleague = await read_on_both_nodes(user, uri, files, "unchecked")
        assert "503" in last_run(colleague).message
        hub.status = 403
        revoked = await read_on_both_nodes(user, uri, files, token)
        assert (revoked.state, "403" in revoked.message) == (TaskState.FAILED, True)


@pytest.mark.heavy
async def test_each_node_fetches_what_exceeds_the_site_cache(user: User, hub: Hub) -> None:
    files = {"a": bytes(9 << 20), "b": bytes(9 << 20)}
    hub.commit("team/large", files)
    await check(user, "hf://team/large", files)
    assert hub.take_downloads() == ["a", "a", "b", "b"]
