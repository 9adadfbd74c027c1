"""Remote functions when clients or workers die, capacity is short, or a region has no gateway."""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from devcluster.plan import ClusterPlan
from intertie.api.federation.v1.debug_service_pb2 import DebugRequest, DebugStart
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.debug import WORKER_SOCKET
from intertie.model.gateway import Scope
from intertie.model.spec import Placement
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, User, make_cluster, separate_regions
from tests.support.functions import run_script, start_script

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]

BERLIN = Placement(only=("berlin",))
PRELUDE = """
import functools, os, sys, time
small = functools.partial(
    intertie.function, cpu=0.5, memory="128MiB", context="berlin", placement={"only": ["berlin"]}
)
def failure(call, *args):
    try:
        call(*args)
    except Exception as exc:
        return f"{type(exc).__name__}: {exc}"
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """The federation is in `china`, which has no gateway. Services record what they receive."""
    regions = [
        {
            "id": id_,
            "jurisdiction": path,
            "agents": 1,
            "coordinates": [50, 9],
            "gateway": path == "DE",
        }
        for id_, path in {"china": "CN", "berlin": "DE"}.items()
    ]
    cluster = make_cluster()
    cluster.changes.clear()
    (cluster.layout.root / "tap").mkdir()
    separate_regions(cluster, cluster.layout.root / "tap")
    try:
        cluster.up(plan=ClusterPlan.model_validate({"federation": "china", "region": regions}))
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with Client.from_context("berlin", config=cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


async def run(cluster: RealCluster, source: str) -> tuple[str, str]:
    return await asyncio.to_thread(run_script, cluster, PRELUDE + source, timeout_s=280)


async def ended(user: User, name: str) -> list[Task]:
    tasks = [task async for task in user.client.list_tasks() if task.display_name == name]
    assert tasks
    return await user.wait_all(tasks, 120)


async def test_a_class_an_executor_and_a_timeout(cluster: RealCluster) -> None:
    source = """
@small(max_workers=1, timeout=5)
class Model:
    def __init__(self, base):
        print("loading")
        self.total = base
    def add(self, n):
        self.total += n
        return self.total
    async def nap(self, seconds):
        time.sleep(seconds)

assert [Model(10).add.remote(1), *Model(10).add.map([1, 1])] == [11, 12, 13]
assert failure(Model(10).nap.remote, 600).startswith("TimeoutError")
assert Model(10).add.remote(1) == 11
try:
    Model(10).add.remote(intertie.FunctionCall("spawned"))
except ModuleNotFoundError as exc:
    assert "pass its result()" in exc.__notes__[-1] and "requirements" not in str(exc.__notes__)
else:
    raise AssertionError("a worker has no intertie")

@functools.cache
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

with intertie.Executor(2, **small.keywords) as executor:
    assert executor.submit(fibonacci, 30).result() == 832_040
    assert list(executor.map(pow, range(500), [2] * 500)) == [n * n for n in range(500)]
    assert isinstance(executor.submit(int, "x").exception(), ValueError)

assert 'results="pickle"' in failure(small(lambda: object()).remote)
assert small(lambda: lambda: 5, results="pickle").remote()() == 5
assert failure(small(lambda x: int(x)).spawn("x").result).startswith("ValueError: invalid literal")
"""
    assert (await run(cluster, source))[0] == "loading\n" * 2


async def test_a_generator_streams_and_never_ends_in_silence(cluster: RealCluster) -> None:
    source = """
def items(end):
    yield "first"
    time.sleep(1)
    while True:
        yield end()

unread = small(items, idle_timeout=1, timeout=20, memory="256MiB").remote(lambda: bytes(1 << 20))
next(unread)
stopped_at = time.monotonic() + 40

stream = small(items, timeout=4, max_workers=1)
for end, text in [
    (lambda: time.sleep(600), "exceeded its timeout"),
    (lambda: time.sleep(0.001), "exceeded its timeout"),
    (lambda: os._exit(3), "exit code 3"),
    (object, "cannot be returned"),
    (lambda: stream.remote(1), "cannot make remote calls"),
    (lambda: (os.kill(os.getppid(), 9), time.sleep(600)), "worker was lost"),
]:
    rest = stream.remote(end)
    assert next(rest) == "first"
    assert text in (message := failure(lambda: "first" in rest)), message

spawned = stream.spawn(lambda: 1 / 0).result()
assert next(spawned) == "first"
assert failure(next, spawned).startswith("ZeroDivisionError")

time.sleep(max(0, stopped_at - time.monotonic()))
assert "no item was read" in (message := failure(list, unread)), message
"""
    await run(cluster, source)


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
async def test_busy_workers_stop_when_their_client_is_interrupted_or_killed(
    cluster: RealCluster, user: User, how: signal.Signals
) -> None:
    source = f"""
@small(name="{how.name}", cpu=2, max_workers=2)  # The second worker stays queued.
def nap(seconds):
    print("busy")
    time.sleep(seconds)
try:
    list(nap.map([600] * 10))
except KeyboardInterrupt:
    sys.stdin.read()
"""
    with start_script(cluster, PRELUDE + source) as process:
        try:
            assert process.stdout is not None
            assert await asyncio.to_thread(process.stdout.readline) == "busy\n"
            process.send_signal(how)
            states = {task.state for task in await ended(user, how.name)}
        finally:
            process.kill()
    assert {TaskState.SUCCEEDED} <= states <= {TaskState.SUCCEEDED, TaskState.CANCELLED}


async def test_calls_of_a_lost_worker_are_retried_as_often_as_allowed(cluster: RealCluster) -> None:
    source = """
def hog(n):
    if n == 50:
        os.kill(os.getppid(), 9)
        time.sleep(600)
    return n

results = list(small(hog, max_workers=1).map(range(100), return_exceptions=True))
assert "hog(50), input 50 of map(): Its worker was lost" in str(results.pop(50))
assert results == [n for n in range(100) if n != 50], results
print(failure(small(lambda: len(b"x" * (1 << 30)), retries=0).remote))
"""
    out, err = await run(cluster, source)
    assert err.count("hog lost a worker") == 3
    assert out.startswith("WorkerError")
    assert "memory" in out


async def test_pipelined_calls_run_once_and_in_order(cluster: RealCluster) -> None:
    source = """
@small(max_workers=1, timeout=3)
def step(n):
    with open("seen", "a+") as seen:
        if n is None:
            seen.seek(0)
            return [int(line) for line in seen]
        print(n, file=seen)
    if n == 100:
        os._exit(3)
    time.sleep({200: 2, 201: 2, 300: 600}.get(n, 0))
    return n

results = list(step.map(range(400), batch_size=1, return_exceptions=True))
assert isinstance(results.pop(300), TimeoutError)
assert "exit code 3" in str(results.pop(100))
assert results == [n for n in range(400) if n not in (100, 300)], results
assert step.remote(None) == list(range(400))
"""
    await run(cluster, source)


async def test_pipelined_calls_do_not_wait_behind_a_slow_one(cluster: RealCluster) -> None:
    source = """
@small(max_workers=2)
def where(seconds):
    time.sleep(seconds)
    return os.environ["INTERTIE_TASK"]

while len(set(where.map([0] * 100, batch_size=1))) < 2:
    pass
slow, *later = list(where.map([0] * 300 + [8] + [0] * 40, batch_size=1))[300:]
assert slow not in later
"""
    await run(cluster, source)


@pytest.mark.parametrize("retries", [0, 1])
async def test_an_unbatched_call_that_kills_workers_fails_no_other(
    cluster: RealCluster, retries: int
) -> None:
    source = f"""
@small(max_workers=1, retries={retries})
def hog(n):
    if n == 50:
        os.kill(os.getppid(), 9)
        time.sleep(600)
    return n

results = list(hog.map(range(100), batch_size=1, return_exceptions=True))
assert "Its worker was lost" in str(results.pop(50))
assert results == [n for n in range(100) if n != 50], results
"""
    _, err = await run(cluster, source)
    assert err.count("hog lost a worker") == 1 + retries


async def test_idle_workers_stop_and_make_way_for_another_function(
    cluster: RealCluster, user: User
) -> None:
    source = """
first, second = small(abs, cpu=2, idle_timeout="1h"), small(hex, cpu=2, idle_timeout=1)
print(first.remote(-1), second.remote(1))
sys.stdin.read()
"""
    with start_script(cluster, PRELUDE + source) as process:
        try:
            assert process.stdout is not None
            assert await asyncio.to_thread(process.stdout.readline) == "1 0x1\n"
            for name in ("abs", "hex"):
                assert [task.state for task in await ended(user, name)] == [TaskState.SUCCEEDED]
        finally:
            process.kill()


async def test_a_call_says_why_it_waits_or_cannot_start(cluster: RealCluster, user: User) -> None:
    blocker = await user.submit("sleep 600", large=True, placement=BERLIN)
    await user.wait_running(blocker)
    with start_script(cluster, PRELUDE + "print(small(oct).remote(8))") as process:
        try:
            assert process.stderr is not None
            line = await asyncio.to_thread(process.stderr.readline)
            await user.clear()
            assert (await asyncio.to_thread(process.communicate))[0] == "0o10\n"
        finally:
            process.kill()
    assert "oct is waiting for a worker" in line

    source = """
print(failure(small(abs, accelerators="H100:8").remote, 1))
from intertie.functions import shipping
shipping._MAIN = shipping._MAIN.replace(shipping.PYTHON_VERSION, "3.99")
shipping.worker_program.cache_clear()
print(failure(list, small(abs).map(range(9))))
"""
    out, _ = await run(cluster, source)
    assert out.startswith("CallerError")
    assert "but the function needs Python 3.99" in out


async def test_a_region_without_a_gateway_runs_batches_as_tasks(
    cluster: RealCluster, user: User
) -> None:
    source = """
@small(placement={"only": ["china"]}, max_workers=1)
def batched(n):
    if n == 7:
        print("seven")
        os._exit(3)
    return n * n

results = list(batched.map(range(100), return_exceptions=True))
assert "exit code 3" in str(results.pop(7))
assert results == [n * n for n in range(100) if n != 7]
assert batched.remote(3) == 9

@small(placement={"only": ["china"]})
def letters():
    yield from "ab"

assert list(letters.remote()) == ["a", "b"]
"""
    assert (await run(cluster, source))[0] == "seven\n"
    assert len(await ended(user, "batched")) < 25


async def test_a_restricted_function_bypasses_the_federation_and_needs_no_exec(
    cluster: RealCluster,
) -> None:
    source = """
@small(within=["DE"])
def secret(text):
    print(text.upper())
    return "canary-code" + text[::-1]

assert secret.remote("canary-argument") == secret.spawn("canary-argument").result()
outside = small(abs, within=["DE"], context="china")
assert "DE" in failure(outside.remote, 1)
"""
    async with PoolClient.from_context("berlin", config=cluster.layout.context_file) as pool:
        policy = await pool.get_lending_policy()
        await pool.set_lending_policy(changed(policy, allow_exec=False), "a test")
    await run(cluster, source)

    def canaries(*paths: Path) -> set[bytes]:
        files = [f for path in paths for f in (path, *path.rglob("*")) if f.is_file()]
        content = b"".join(file.read_bytes() for file in files)
        marks = (b"canary-code", b"canary-argument", b"CANARY-ARGUMENT", b"tnemugra-yranac")
        return {mark for mark in marks if mark in content}

    tap = cluster.layout.root / "tap"
    assert len(canaries(tap / "berlin")) == 4
    assert not canaries(tap / "federation", tap / "china", cluster.layout.process("federation"))


async def test_a_worker_session_reaches_nothing_but_the_workers_own_socket(
    cluster: RealCluster, user: User
) -> None:
    host_socket = cluster.layout.root / "host.sock"
    connections: list[object] = []
    script = f'ln -s {host_socket} "$INTERTIE_SCRATCH/{WORKER_SOCKET}"; echo linked; sleep 600'
    task = await user.submit(script, placement=BERLIN)
    await user.wait_for_log(task, b"linked")
    await user.wait_running(task)
    name, federation = str(task.name), user.client.connection
    gateway = federation.gateway("berlin", Scope.CALL, name)

    async def only(start: DebugStart) -> AsyncIterator[DebugRequest]:
        yield DebugRequest(start=start)

    async with await asyncio.start_unix_server(lambda *s: connections.append(s), host_socket):
        for connection, start, message in [
            (gateway, DebugStart(worker={}), "No function worker"),
            (gateway, DebugStart(), "start.kind"),
            (gateway, DebugStart(exec={"command": ["true"]}), "does not permit"),
            (gateway, DebugStart(link={"port": 22}), "does not permit"),
            (federation, DebugStart(link={"port": 22}), "does not permit"),
            (federation, DebugStart(worker={}), "relays no function calls"),
        ]:
            start.MergeFrom(DebugStart(task=name, run=1))
            with pytest.raises(IntertieError, match=message):
                await anext(connection.stream(DebugServiceStub, "Debug", only(start)))
    assert not connections
