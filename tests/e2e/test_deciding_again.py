"""Real processes start on what is free, leave a slow link, and move to a faster device."""

import hashlib
import json
import shutil
import threading
from collections.abc import AsyncIterator, Iterator
from decimal import Decimal
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.model.spec import Accelerators, DataItem, Estimate, Placement, TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.model.units import HOUR_MS, MIB, MINUTE_MS
from tests.e2e.test_copies import EAST, OFTEN, WEST
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster
from tests.support.waiting import eventually, eventually_sync
from tests.support.web_server import WebServer

pytestmark = pytest.mark.alone

CORPUS = bytes(64 * MIB)
TRAINING = """cd "$INTERTIE_CHECKPOINT_DIR"
[ -e state ] || echo 0 0 0 > state
read step w b < state; echo "starts at $step."
while [ "$step" -lt 400 ]; do
  awk '{x = $1 % 7; e = $2 * x + $3 - (3 * x + 1)
        printf "%d %.17g %.17g\\n", $1 + 1, $2 - 0.002 * e * x, $3 - 0.002 * e}' state > next.tmp
  mv next.tmp state; read step w b < state
  if [ "$1" = slow ] && [ $((step % 10)) = 0 ]; then sleep 0.7; fi
done
echo "weights $w $b"
"""


class SlowOnce(WebServer):
    """Sends the corpus at 160 KiB/s until `is_fast` is set."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.files["/corpus"] = CORPUS
        self.is_fast = threading.Event()
        self._answer = self.respond
        self.respond = self._answer_slowly

    def _answer_slowly(self, request: BaseHTTPRequestHandler) -> None:
        write = request.wfile.write

        def write_slowly(data: bytes) -> None:
            for at in range(0, len(data), 16 << 10):
                write(data[at : at + (16 << 10)])
                self.is_fast.wait(0.1)

        vars(request.wfile)["write"] = write_slowly
        self._answer(request)


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SlowOnce]:
    server = SlowOnce(tmp_path_factory.mktemp("web"))
    yield server
    server.is_fast.set()
    server.close()


@pytest.fixture(scope="module")
def cluster(origin: SlowOnce) -> Iterator[RealCluster]:
    """West has one H100, and east one A100."""
    cluster = make_cluster()
    plan = cluster.layout.root / "regions.toml"
    plan.write_text(f'federation = "east"\n{WEST}{EAST}')
    env = {"SSL_CERT_FILE": str(shutil.copy(origin.certificate, cluster.layout.root))}
    cluster.change("federation", "timing", savings_delay="2s")
    for name in ("west", "east"):
        cluster.changes[name] = dict(cluster.changes["region"])
        cluster.change(name, "timing", staging_allowance="2s")
        cluster.change(f"{name}-1", "sandbox", allow_egress=[origin.address], env=env)
    try:
        cluster.describe(None, read_plan(plan))
        cluster.simulate_gpus("H100:1,A100:1")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:

        async def is_ready() -> bool:
            plan = await user.client.plan_task(on_gpu(user.spec("true")))
            return sum(verdict.units_now > 0 for verdict in plan.verdicts) == 2

        await eventually(is_ready, what="both GPUs are free")
        yield user


def on_gpu(spec: TaskSpec) -> TaskSpec:
    resources = changed(spec.resources, accelerators=Accelerators(count=1), disk=256 * MIB)
    return changed(spec, resources=resources)


async def hold_west(user: User) -> Task:
    fields = {"placement": Placement(only=("west",)), "estimate": Estimate(duration=12 * HOUR_MS)}
    task = await user.create(changed(on_gpu(user.spec("sleep 600")), **fields))
    await user.wait_running(task)
    return task


async def test_tasks_of_unknown_length_do_not_wait_for_the_faster_device(
    cluster: RealCluster, user: User
) -> None:
    await hold_west(user)
    task = await user.wait(await user.create(on_gpu(user.spec("echo hi"))))
    assert (task.state, task.region) == (TaskState.SUCCEEDED, "east")
    sweep = await user.wait(await user.create(on_gpu(user.spec("true", array=4))))
    assert sweep.state is TaskState.SUCCEEDED

    long = on_gpu(user.spec("true", estimate=Estimate(duration=100 * HOUR_MS)))
    task = await user.create(long)
    await user.wait_until(task, lambda t: t.region == "west", "a place in the queue of west")
    assert "length: 100 h, from" in cluster.cli("task", "explain", task.id).stdout
    result = cluster.cli("task", "update", task.id, "--set", "estimate.duration=1m")
    assert result.returncode == 0, result.stderr
    task = await user.wait(task)
    assert (task.state, task.region) == (TaskState.SUCCEEDED, "east")


async def test_a_copy_over_a_slow_link_is_abandoned_and_not_billed(
    cluster: RealCluster, user: User, origin: SlowOnce
) -> None:
    sha256 = hashlib.sha256(CORPUS).hexdigest()
    corpus = DataItem(name="x", uri=f"{origin.url('/corpus')}#sha256={sha256}", size=len(CORPUS))
    estimate = Estimate(duration=MINUTE_MS // 6)
    task = await user.create(user.spec("wc -c < data/x", data=(corpus,), estimate=estimate))
    await user.wait_until(task, lambda t: len(t.runs) == 2, "a second run", 90)
    origin.is_fast.set()
    task = await user.wait(task)

    first, second = task.runs
    assert (task.state, task.attempts) == (TaskState.SUCCEEDED, 1)
    assert int(await user.logs(task)) == len(CORPUS)
    assert (first.outcome, first.started_ms) == (Outcome.EVICTED, 0)
    assert "its copy would take" in first.message
    assert first.region != second.region
    assert first.billed_staging_ms > 0

    def is_credited() -> bool:
        shown = cluster.cli("bill", "statement", "--task", task.id, "-o", "json").stdout
        lines = json.loads(shown)["statement"]["lines"]
        costs = [Decimal(line["cost"]) for line in lines if line["region"] == first.region]
        assert costs
        assert abs(sum(costs, Decimal(0))) < max(costs) / 100, costs  # Quantities are rounded.
        return True

    eventually_sync(is_credited)


async def test_a_training_moves_to_a_faster_device_and_ends_with_the_same_weights(
    user: User,
) -> None:
    blocker = await hold_west(user)
    spec = on_gpu(user.spec(TRAINING, "slow", checkpoint=OFTEN))
    tolerance = changed(spec.tolerance, interruptible=True)
    spec = changed(spec, tolerance=tolerance, estimate=Estimate(duration=100 * HOUR_MS))
    task = await user.create(spec)
    task = await user.wait_until(task, lambda t: t.checkpoint is not None, "a snapshot")
    assert task.region == "east"
    await user.client.cancel_task(str(blocker.name), "it has held the H100 long enough")
    task = await user.wait(task, 120)

    assert (task.state, task.attempts) == (TaskState.SUCCEEDED, 1)
    assert [run.region for run in task.runs] == ["east", "west"]
    assert "H100" in last_run(task).device_model
    log = (await user.logs(task)).decode().splitlines()
    assert log[0] != "starts at 0."
    undisturbed = await user.wait(await user.submit(TRAINING, "fast", checkpoint=OFTEN))
    assert len(undisturbed.runs) == 1
    assert log[-1] == (await user.logs(undisturbed)).decode().splitlines()[-1]
    assert log[-1].startswith("weights ")
