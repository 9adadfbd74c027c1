"""The two trainings of `bench.soak`. Each is one task for the whole soak, and logs every step."""

from dataclasses import dataclass
from pathlib import Path

from bench.moves_job import STEP_S
from intertie.formats.specfile import spec_from_dict
from intertie.model.lending import Quantity
from intertie.model.spec import TaskSpec
from intertie.model.task import Run
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.support.cluster import is_running, last_run
from tests.support.waiting import eventually

MOVING_SAVE_MIB = 160
"""Enough that the destination fetches it during its upload."""
RESIDENT_SAVE_MIB = 10
SAVE_EVERY_S = 60
TIMEOUT_S = 300
POLL_S = 2.0


def _spec(mib: int, save_every_s: float, devices: dict[str, str]) -> TaskSpec:
    program = Path(__file__).with_name("moves_job.py").read_text(encoding="utf-8")
    command = ["python3", "-c", program, str(mib), str(round(save_every_s / STEP_S))]
    return spec_from_dict(
        {
            "run": {"command": command},
            "resources": {"cpu": 0.5, "memory": "512MiB", "disk": "1GiB", **devices},
            "checkpoint": {"interval": f"{SAVE_EVERY_S}s"},
            "tolerance": {"interruptible": True},
        }
    )


@dataclass
class Trainings:
    """One training stays on its node, and the other moves between the regions."""

    client: Client
    context_file: Path
    moving_task: str = ""
    moves: int = 0
    followed_steps: int = 0

    async def follow_resident(self) -> None:
        """Start the training that stays, and check that its log has each step once."""
        task = await self.client.create_task(_spec(RESIDENT_SAVE_MIB, SAVE_EVERY_S, {}))
        rest = b""
        async for data in self.client.logs(str(task.name), follow=True):
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                if line.startswith(b"step "):
                    self.followed_steps += 1
                    assert int(line.split()[1]) == self.followed_steps, line
        raise AssertionError("the resident training has ended")

    async def move(self) -> None:
        """Take the moving training's device back, and check that it resumes at its last step."""
        if not self.moving_task:
            spec = _spec(MOVING_SAVE_MIB, TIMEOUT_S, {"accelerators": "H100:1"})
            self.moving_task = str((await self.client.create_task(spec)).name)
            return
        source = await self._running(1)
        async with PoolClient.from_context(source.region, config=self.context_file) as pool:
            reclaim = await pool.create_reclaim(Quantity(devices=1), "soak", deadline_ms=120_000)
            try:
                target = await self._running(source.n + 1)
            finally:
                await pool.cancel_reclaim(reclaim.name)
        saved = await self._first_step(source, tail=1)
        resumed = await self._first_step(target, tail=None)
        assert resumed == saved, f"run {target.n} resumed at step {resumed}, not {saved}"
        self.moves += 1

    async def _running(self, number: int) -> Run:
        async def find() -> Run:
            task = await self.client.get_task(self.moving_task)
            assert is_running(task), task.message
            assert last_run(task).n >= number
            return last_run(task)

        return await eventually(find, TIMEOUT_S, POLL_S, what=f"run {number}")

    async def _first_step(self, run: Run, tail: int | None) -> int:
        async def read() -> bytes:
            log = self.client.logs(self.moving_task, run=run.n, tail=tail)
            return b"".join([data async for data in log])

        text = await eventually(read, TIMEOUT_S, POLL_S, what=f"the log of run {run.n}")
        return int(text.split()[1])
