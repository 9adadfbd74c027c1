"""Reconnection of a region to the federation."""

import asyncio
import random
from types import SimpleNamespace
from typing import Any

from intertie.errors import Reason, error
from regional.adapters.federation_client import FederationClient
from tests.support.clock import FakeClock
from tests.support.waiting import eventually


class FailingClient(FederationClient):
    """A client whose stream fails at the moment it is cancelled."""

    streams = 0

    async def _attach(self) -> None:
        self.streams += 1
        assert self.streams == 1, "reconnected after stop"
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise error(Reason.UNREACHABLE, "The stream broke.") from None


async def test_stopped_client_does_not_reconnect_after_a_simultaneous_error() -> None:
    deps: Any = SimpleNamespace(clock=FakeClock(), rng=random.Random(1))
    client = FailingClient("federation:1", "federation", deps, hello_timeout_s=1)
    client.start()
    await eventually(lambda: client.streams)
    await client.stop()
    assert client.streams == 1
