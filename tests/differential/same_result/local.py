"""The reference: stop a program on this machine, and start it again in the same directories."""

import os
import signal
import subprocess
from pathlib import Path

from tests.differential.same_result.results import ProgramResult, parse_steps, read_files
from tests.differential.same_result.scenarios import (
    PauseControl,
    PlannedStop,
    StopCause,
    StopScenario,
)
from tests.support.waiting import eventually_sync

RUN_TIMEOUT_S = 400


def run_locally(scenario: StopScenario, library: Path, root: Path) -> ProgramResult:
    """Run a scenario below `root`. It ends early if the program fails, as on a torn save."""
    program = scenario.program
    for name in ("checkpoint", "outputs", "work", "tmp"):
        (root / name).mkdir(parents=True)
    control = PauseControl(library)
    environment = control.environment() | {
        "HOME": str(root / "work"),
        "INTERTIE_CHECKPOINT_DIR": str(root / "checkpoint"),
        "INTERTIE_OUTPUT_DIR": str(root / "outputs"),
        "PATH": os.defpath,
        "TMPDIR": str(root / "tmp"),
    }
    steps = []
    for run, stop in enumerate((*scenario.stops, None)):
        control.prepare(scenario, run)
        log = root / f"run-{run}.log"
        with log.open("wb") as stdout:
            process = subprocess.Popen(
                [program.python, program.script],
                cwd=root / "work",
                env=environment,
                stdout=stdout,
            )
        try:
            if stop is None:
                has_failed = process.wait(RUN_TIMEOUT_S) != 0
            else:
                has_failed = not _stop(process, stop, log)
        finally:
            process.kill()
            process.wait()
        steps.append(parse_steps(log.read_bytes()))
        if has_failed:
            return ProgramResult(steps, has_failed=True)
    for name in program.outputs:
        if (root / "work" / name).exists():
            (root / "work" / name).rename(root / "outputs" / name)
    return ProgramResult(steps, read_files(root / "outputs"), read_files(root / "checkpoint"))


def _stop(process: subprocess.Popen[bytes], stop: PlannedStop, log: Path) -> bool:
    """Return False if the program ends before it reaches the stop."""

    def is_paused() -> bool:
        status = Path(f"/proc/{process.pid}/status")
        return b"paused in a step" in log.read_bytes() and "(sleeping)" in status.read_text()

    eventually_sync(lambda: process.poll() is not None or is_paused(), RUN_TIMEOUT_S, 0.1)
    if process.returncode is not None:
        return False
    if stop.is_in_save:
        process.send_signal(signal.SIGURG)
        eventually_sync(lambda: b"paused in a save" in log.read_bytes(), RUN_TIMEOUT_S, 0.1)
    is_orderly = stop.cause is StopCause.EVICTION and not stop.is_in_save
    process.send_signal(signal.SIGTERM if is_orderly else signal.SIGKILL)
    process.wait(RUN_TIMEOUT_S)
    return True
