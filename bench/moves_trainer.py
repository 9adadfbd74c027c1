"""Measure the seconds that `examples/finetune` loses in one move between regions.

The program is that of `examples/finetune`. Its packages are installed on the host, as if the
destination had prepared them. The move must not change the final weights.
"""

import asyncio
import hashlib
import os
import re
import subprocess
import tempfile
from pathlib import Path

from bench.harness import Figure, Report
from bench.moves_regions import TwoRegions, two_regions
from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.move_cost import format_move_cost
from intertie.model.spec import CheckpointSpec
from intertie.model.states import TaskState
from tests.support.cluster import connect, last_run
from tests.support.examples import EXAMPLES
from tools import environment

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
STEPS = 100
RECLAIM_AT_STEP = 10
TIMEOUT_S = 600
_DOWNLOAD = f"""
from huggingface_hub import snapshot_download
snapshot_download("{MODEL}", local_dir="base", allow_patterns=["*.json", "*.txt", "*.safetensors"])
"""
_LOG_STEPS = """
import time, transformers
def log_step(self, args, state, control, **_):
    print("step", state.global_step, "at", time.time(), flush=True)
transformers.PrinterCallback.on_step_end = log_step
"""
_LOG_WEIGHTS = """
if __name__ == "__main__":  # The workers of the data loader import this file too.
    import hashlib
    with open(os.environ["INTERTIE_OUTPUT_DIR"] + "/model/model.safetensors", "rb") as file:
        print("weights", hashlib.file_digest(file, "sha256").hexdigest())
"""
_VARIABLES = {"MODEL": "base", "OMP_NUM_THREADS": "1", "USER": "task"}


def measure_trainer(out: Report) -> None:
    """Train once with a move and once without Intertie, and compare the weights."""
    installed = environment.ML_VENV.resolve() / "bin" / "python"
    python = os.environ.setdefault("INTERTIE_TEST_ML_PYTHON", str(installed))
    command = (python, "train.py", f"--steps={STEPS}")
    program = (EXAMPLES / "finetune/train.py").read_text(encoding="utf-8")
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "train.py").write_text(_LOG_STEPS + program + _LOG_WEIGHTS, encoding="utf-8")
        subprocess.run([python, "-c", _DOWNLOAD], cwd=directory, check=True)
        with two_regions(1, is_bare=True) as regions:
            log = asyncio.run(_move(regions, out, command, directory))
        env = _VARIABLES | {"INTERTIE_CHECKPOINT_DIR": name, "INTERTIE_OUTPUT_DIR": name}
        subprocess.run(command, cwd=directory, env=env, check=True, stdout=subprocess.DEVNULL)
        expected = hashlib.sha256((directory / "model/model.safetensors").read_bytes()).hexdigest()
    if f"weights {expected}" not in log:
        raise SystemExit("The move has changed the final weights.")


async def _move(regions: TwoRegions, out: Report, command: tuple[str, ...], directory: Path) -> str:
    """Reclaim the task once, report its loss, and return the log of its second run."""
    section = changed(regions.spec.run, command=command, workdir=".", env=_VARIABLES)
    spec = changed(regions.spec, run=section, checkpoint=CheckpointSpec(copies=1))
    async with connect(regions.cluster) as user:
        task = await user.create(spec, base=directory)
        await user.wait_for_log(task, f"step {RECLAIM_AT_STEP} at".encode(), TIMEOUT_S)
        source = await user.wait_running(task)
        async with regions.pool(source.region) as pool:
            await pool.create_reclaim(Quantity(devices=1), "bench", deadline_ms=120_000)
        task = await user.wait(task, TIMEOUT_S)
        assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
        before = _step_times_s((await user.logs(task, run=1)).decode())
        log = (await user.logs(task)).decode()
    target = last_run(task)
    assert target.move_cost is not None, "the training has ended before the reclaim"
    after = _step_times_s(log)
    first = min(after)
    step_s = (before[RECLAIM_AT_STEP] - before[1]) / (RECLAIM_AT_STEP - 1)
    # The time of the last saved step can include the save, so count from the step before it.
    lost_s = after[first] - before[first - 2] - 2 * step_s
    start_s = after[first] - step_s - target.started_ms / 1000
    note = (
        f"{start_s:.1f} s are its start; saved at step {first - 1} of {max(before)}; "
        f"reported {format_move_cost(target.move_cost)}"
    )
    out.add(Figure("trainer_lost", lost_s, "s", note))
    return log


def _step_times_s(log: str) -> dict[int, float]:
    return {int(step): float(at_s) for step, at_s in re.findall(r"step (\d+) at (\S+)", log)}
