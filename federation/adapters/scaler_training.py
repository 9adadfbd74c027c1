"""Train the scalers of services, one at a time, in a child process that runs this module."""

import asyncio
import sys
from collections.abc import Callable

import msgspec

from federation.domain.events import ScalerTrained
from federation.domain.scaling_policy import ScalingPolicy
from federation.domain.services.scaling.store import ScalerStore
from federation.domain.services.scaling.training import TrainingRequest, train
from intertie.base.logs import logger
from serverlib.runtime.subprocesses import run_limited

COMMAND = (sys.executable, "-P", "-m", "federation.adapters.scaler_training")
TRAINING_PAUSE_S = 10.0
"""The pause after each training limits the CPU that any number of services can use."""
_TIMEOUT_S = 600
_MAX_CPU_S = 30
_MAX_MEMORY = 1 << 30

_log = logger(__name__)


async def train_next(
    store: Callable[[], ScalerStore], post: Callable[[ScalerTrained], None]
) -> int:
    """Train the scaler that has waited longest, if there is one. This is a `Sweep`."""
    if (waiting := store().next_to_train()) is None:
        return 0
    path, region = waiting
    request = store().get(path, region).training_request()
    stdin = msgspec.json.encode(request)
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            output = await run_limited(COMMAND, stdin, cpu_s=_MAX_CPU_S, memory=_MAX_MEMORY)
        policy: ScalingPolicy = msgspec.json.decode(output, type=ScalingPolicy)
    except (OSError, msgspec.DecodeError) as exc:
        _log.error("cannot train a scaler", path=path, region=region, error=repr(exc))
        policy = request.untrained  # Other services get their turn, and this one retries later.
    post(ScalerTrained(path, region, policy))
    return 0


if __name__ == "__main__":
    trained = train(msgspec.json.decode(sys.stdin.buffer.read(), type=TrainingRequest))
    sys.stdout.buffer.write(msgspec.json.encode(trained))
