"""The task of `bench.moves`. Arguments: MiB of its checkpoint, and steps between two saves.

It sleeps in each step, and rewrites every chunk of its checkpoint periodically and at SIGTERM.
Each line of its output has an event, the number of finished steps, and the time.
"""

import os
import signal
import sys
import time
from pathlib import Path

STEP_S = 0.1
MIB = 1 << 20


def log(event: str, step: int) -> None:
    """Print an event with the time of the clock that the services use."""
    print(event, step, time.time(), flush=True)  # noqa: TID251 - a task cannot import our clock


def save(path: Path, step: int, mib: int) -> None:
    """Replace the checkpoint. It starts with the step, and no two of its blocks are equal."""
    noise = os.urandom(MIB - 8)
    with path.with_suffix(".tmp").open("wb") as file:
        for block in range(mib):
            file.write((step + block).to_bytes(8) + noise)
    path.with_suffix(".tmp").replace(path)
    log("saved", step)


def load(path: Path, mib: int) -> int:
    """Read the whole checkpoint, and return its step."""
    with path.open("rb") as file:
        numbers = [int.from_bytes(file.read(MIB)[:8]) for _ in range(mib)]
    assert numbers == list(range(numbers[0], numbers[0] + mib)), "the checkpoint is damaged"
    return numbers[0]


def main() -> None:
    """Run until SIGTERM."""
    mib, period = map(int, sys.argv[1:])
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    path = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "model.bin")
    step = load(path, mib) if path.exists() else 0
    log("ready", step)
    while signal.SIGTERM not in signal.sigpending():
        time.sleep(STEP_S)
        step += 1
        log("step", step)
        if step % period == 0:
            save(path, step, mib)
    if step % period:
        save(path, step, mib)
    sys.exit(128 + signal.SIGTERM)


if __name__ == "__main__":
    main()
