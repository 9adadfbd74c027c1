"""Run a service until it receives a signal or stops by itself.

This module does not import the configuration libraries, to keep the agent's memory use low.
"""

import asyncio
import json
import os
import re
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Protocol

import uvloop

from intertie.base import garbage_collection, logs
from intertie.base.background import wait_first
from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from serverlib.model.shutdown import SERVING_STATUS
from serverlib.telemetry import cpu

GIL_SWITCH_S = 0.0005
"""The event loop gives up the GIL at each system call, and waits this long if a thread computes.

With Python's default of 5 ms, one busy thread adds hundreds of milliseconds to every request.
"""


class ServiceLifecycle(Protocol):
    """The lifecycle of a service's `Application`."""

    @property
    def ports(self) -> Mapping[str, object]:
        """The bound ports. They are printed at startup, so a parent process can use port 0."""
        ...

    async def start(self) -> None:
        """Start serving."""
        ...

    async def ended(self) -> None:
        """Wait until the service stops by itself. Raises the error that stopped it, if any."""
        ...

    async def stop(self) -> None:
        """Shut down gracefully."""
        ...


def run(service: ServiceLifecycle, name: str, log_level: str) -> int:
    """Set up logging, run the service and return the process exit code.

    Args:
        service: The service, not yet started.
        name: The service name, added to every log line.
        log_level: The minimum level to log.
    """
    garbage_collection.tune_allocator()
    sys.setswitchinterval(GIL_SWITCH_S)
    logs.set_up(SystemClock(), service=name, level=log_level)
    try:
        return uvloop.run(_serve(service))
    except IntertieError as exc:
        logs.logger(__name__).error("service failed", error=str(exc))
        return exc.entry.exit


def _notify_systemd() -> None:
    """Report the start as in sd_notify(3). `intertie server upgrade` waits for it."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(f"STATUS={SERVING_STATUS}".encode(), re.sub("^@", "\0", address))


async def _serve(service: ServiceLifecycle) -> int:
    cpu.measure_running_loop()
    await service.start()
    garbage_collection.tune_for_service()
    cpu.LongestStep.cpu_ns = 0
    loop, stop_requested = asyncio.get_running_loop(), asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop_requested.set)
    sys.stdout.write(json.dumps(service.ports) + "\n")
    sys.stdout.flush()
    _notify_systemd()
    try:
        await wait_first(
            stop_requested.wait(), service.ended(), garbage_collection.collect_periodically()
        )
    finally:
        await service.stop()
    return 0
