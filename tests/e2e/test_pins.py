"""All ranks and attempts of a task get the same inputs and packages, on real processes."""

import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from intertie.formats.specfile import parse_spec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.support.cluster import User
from tests.support.hubs import Hub
from tests.support.python_builds import publish_installed
from tests.support.registry import busybox_layer, python_layer, write_wheel
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster
from tests.support.web_server import WebServer

FIRST_RUN_WAITS = "[ $INTERTIE_RUN != 1 ] || sleep 600"


@pytest.fixture(scope="module")
def web(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebServer]:
    with closing(WebServer(tmp_path_factory.mktemp("web"))) as server:
        yield server


@pytest.fixture
def hub(web: WebServer) -> Iterator[Hub]:
    respond = web.respond
    yield Hub(web)
    web.respond = respond


@pytest.fixture(scope="module")
def site(web: WebServer) -> Iterator[SoftwareCluster]:
    with tempfile.TemporaryDirectory(prefix="it-") as directory:
        Path(directory).chmod(0o755)
        certificate = str(shutil.copy(web.certificate, directory))
        env = {"SSL_CERT_FILE": certificate, "HF_ENDPOINT": web.url("")}
        settings: Settings = {
            "sandbox": {
                "allow_egress": ["127.0.0.1:1024-65535"],
                "host_paths": [certificate],
                "env": env,
            }
        }
        with software_cluster({"west": 2, "east": 1}, settings) as site:
            yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


async def submit(user: User, text: str) -> Task:
    return await user.create(parse_spec(text.encode()))


async def output(user: User, task: Task, rank: int = 0) -> str:
    ended = await user.wait(task, 180)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    return (await user.logs(task, rank=rank)).decode()


@pytest.mark.parametrize(
    "is_restricted", [pytest.param(False, marks=pytest.mark.heavy), pytest.param(True)]
)
async def test_a_task_keeps_its_commit_and_packages_in_another_region(
    site: SoftwareCluster, user: User, hub: Hub, is_restricted: bool
) -> None:
    name = "secret" if is_restricted else "plain"
    commit = hub.commit(f"team/{name}", {"a": b"first\n"})
    write_wheel(site.wheels, name, "1.0")
    task = await submit(
        user,
        f"""
        run: {{python: [{name}], shell: true, command: 'cat data/x/a; {name}; {FIRST_RUN_WAITS}'}}
        data: [{{name: x, uri: "hf://team/{name}"}}]
        residency: {{within: [{"DE" if is_restricted else ""}]}}
        tolerance: {{interruptible: true}}""",
    )
    run = await user.wait_running(task)
    hub.commit(f"team/{name}", {"a": b"second\n"})
    write_wheel(site.wheels, name, "2.0")
    async with site.reclaimed(run.region):
        assert await output(user, task) == f"first\n{name} 1.0\n"
    runs = (await user.wait(task)).runs
    assert {each.region for each in runs} == {"west", "east"}
    assert (commit in runs[0].pins) == (name in runs[0].pins) == (not is_restricted)


@pytest.mark.heavy
async def test_a_build_script_installs_the_same_packages_in_another_region(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    site.registry.push("built", busybox_layer(), python_layer())
    publish_installed(tmp_path, "pip")
    for wheel in tmp_path.glob("pip/*"):
        shutil.copy(wheel, site.wheels)
    write_wheel(site.wheels, "layered", "1.0")
    task = await submit(
        user,
        f"""
        run:
          image: {site.registry.address}/built
          python: [pip]
          build: pip install layered
          shell: true
          command: 'layered; {FIRST_RUN_WAITS}'
        tolerance: {{interruptible: true}}""",
    )
    run = await user.wait_running(task)
    write_wheel(site.wheels, "layered", "2.0")
    async with site.reclaimed(run.region):
        assert await output(user, task) == "layered 1.0\n"


async def test_the_ranks_of_a_gang_get_one_commit_of_a_moving_branch(user: User, hub: Hub) -> None:
    hub.commit("team/busy", {"a": b"0"})
    respond = hub.web.respond

    def commit_after_each_lookup(request: BaseHTTPRequestHandler) -> None:
        respond(request)
        if "/revision/main" in request.path:
            hub.commit("team/busy", {"a": b"%d" % request.client_address[1]})

    hub.web.respond = commit_after_each_lookup
    text = """
        run: {command: [cat, data/x/a]}
        data: [{name: x, uri: "hf://team/busy"}]
        gang: {nodes: 2, independent: true}"""
    task = await submit(user, text)
    assert [await output(user, task, rank) for rank in (0, 1)] == ["0", "0"]


def reader_of(url: str, placement: str = "") -> str:
    return f"""
        run: {{shell: true, command: 'cat data/x; {FIRST_RUN_WAITS}'}}
        data: [{{name: x, uri: "{url}"}}]
        placement: {{{placement}}}
        tolerance: {{interruptible: true}}"""


@pytest.mark.heavy
async def test_a_node_that_has_the_pinned_version_needs_no_source_for_it(
    site: SoftwareCluster, user: User, web: WebServer
) -> None:
    web.files["/kept"] = b"first"
    task = await submit(user, reader_of(web.url("/kept"), "only: [east]"))
    await user.wait_running(task)
    web.files["/kept"] = b"second"
    async with PoolClient.from_context("east", config=site.cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "a test")
    assert await output(user, task) == "first"


async def test_a_task_fails_if_its_version_is_gone_and_can_start_again(
    site: SoftwareCluster, user: User, web: WebServer
) -> None:
    web.files["/gone"] = b"first"
    task = await submit(user, reader_of(web.url("/gone")))
    run = await user.wait_running(task)
    web.files["/gone"] = b"second"
    async with site.reclaimed(run.region):
        failed = await user.wait(task, 180)
        assert (failed.state, failed.failure_class) == (TaskState.FAILED, FailureClass.USER)
        assert "data[0]: it has changed since this task first read it" in failed.message
        assert f"intertie task retry {task.id} --from-start" in failed.message
        await user.client.retry_task(str(task.name), from_start=True)
        assert await output(user, task) == "second"
