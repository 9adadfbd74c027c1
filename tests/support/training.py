"""A job that keeps its last two saves, and saves when its test or benchmark asks for it."""

from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.lending import Quantity, Reclaim
from intertie.model.spec import CheckpointSpec
from intertie.model.task import Run, Task
from intertie.sdk.pool import PoolClient
from tests.support.cluster import User, is_running, last_run

TIMEOUT_S = 120
_PROGRAM = """cd "$INTERTIE_CHECKPOINT_DIR"
step=$(ls | sed -n 's/^save-//p' | sort -n | tail -1)
echo "starts at ${step:=0}."
while sleep 0.1; do
  [ -e "${TMPDIR:-/tmp}/save" ] || continue
  rm "${TMPDIR:-/tmp}/save"; step=$((step + 1))
  head -c "$1" /dev/urandom > next.tmp; mv next.tmp "save-$step"; rm -f "save-$((step - 2))"
  echo "saved $step."
done"""


@dataclass
class Training:
    """The job. `step` counts its saves."""

    user: User
    task: Task
    step: int = 0

    @classmethod
    async def start(cls, user: User, save_bytes: int) -> "Training":
        """Submit it with a short interval between snapshots, and wait until it runs."""
        checkpoint = CheckpointSpec(interval=1_000, settle=200)
        spec = user.spec(_PROGRAM, str(save_bytes), checkpoint=checkpoint)
        spec = changed(
            spec,
            resources=changed(spec.resources, disk=8 * save_bytes),
            tolerance=changed(spec.tolerance, interruptible=True),
        )
        training = cls(user, await user.create(spec))
        await training.wait_for_run(1)
        return training

    @property
    def name(self) -> str:
        return str(self.task.name)

    async def wait_for_run(self, n: int) -> Run:
        """Wait until run `n` or a later one has started from the newest save."""
        self.task = await self.user.wait_until(
            self.task, lambda t: is_running(t) and last_run(t).n >= n, f"run {n}", TIMEOUT_S
        )
        await self.user.wait_for_log(self.task, b"starts at %d." % self.step, TIMEOUT_S)
        return last_run(self.task)

    async def write(self) -> None:
        """Have the job write its next save."""
        self.step += 1
        async for _ in self.user.client.exec(self.name, ["sh", "-c", "touch ${TMPDIR:-/tmp}/save"]):
            pass
        await self.user.wait_for_log(self.task, b"saved %d." % self.step, TIMEOUT_S)

    async def save(self) -> None:
        """Write the next save, and wait until a periodic snapshot has it."""
        before = (await self.user.client.get_task(self.name)).checkpoint
        await self.write()

        # Listing the snapshot would give it a reader's lease, which takes space.
        def is_stored(task: Task) -> bool:
            now = task.checkpoint
            return now is not None and (before is None or now.manifest != before.manifest)

        self.task = await self.user.wait_until(self.task, is_stored, "a snapshot", TIMEOUT_S)


async def reclaim_all(pool: PoolClient) -> Reclaim:
    """Take back the CPUs of a region's only node."""
    (node,) = [node async for node in pool.list_nodes()]
    assert node.capability is not None
    return await pool.create_reclaim(Quantity(cpu=node.capability.cpu), "owner", deadline_ms=30_000)
