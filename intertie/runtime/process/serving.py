"""Runs a service until a signal, or until it ends by itself.

Must not read configuration: the link has none of those libraries in its memory.
"""

import asyncio
import json
import signal
import sys
from collections.abc import Mapping
from typing import Protocol

import uvloop

from intertie.clock import SystemClock
from intertie.errors import IntertieError
from intertie.runtime.process import collector
from intertie.telemetry import logs


class Service(Protocol):
    """What runs: an `Application`."""

    @property
    def ports(self) -> Mapping[str, object]:
        """Where it serves; whoever started it on port 0 learns the ports from this."""
        ...

    async def start(self) -> None:
        """Begin to serve."""
        ...

    async def ended(self) -> None:
        """Return when it has ended by itself; raises what broke it."""
        ...

    async def stop(self) -> None:
        """End in good order."""
        ...


def run(service: Service, name: str, log_level: str) -> int:
    """Serve; the exit code is that of the error catalogue.

    Args:
        service: not started.
        name: in every line of the log.
        log_level: as of the configuration.
    """
    logs.set_up(SystemClock(), service=name, level=log_level)
    try:
        return uvloop.run(_serve(service))
    except IntertieError as problem:
        logs.logger(__name__).error("cannot serve", problem=str(problem))
        return problem.entry.exit


async def _serve(service: Service) -> int:
    await service.start()
    collector.spare()
    loop, told = asyncio.get_running_loop(), asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, told.set)
    sys.stdout.write(json.dumps(service.ports) + "\n")
    sys.stdout.flush()
    waits = [asyncio.ensure_future(told.wait()), asyncio.ensure_future(service.ended())]
    try:
        done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for ended in done:
            ended.result()
    finally:
        for wait in waits:
            wait.cancel()
        await service.stop()
    return 0
