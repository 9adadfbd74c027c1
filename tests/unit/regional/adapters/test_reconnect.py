"""Reconnection of a region to the federation."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace
from typing import Any

from intertie.errors import Reason, error
from regional.adapters.federation_client import MAX_BACKOFF_S, FederationClient, jittered_s
from tests.support.clock import FakeClock
from tests.support.waiting import eventually


def test_jitter_spreads_reconnects() -> None:
    pauses_s = [jittered_s(MAX_BACKOFF_S, random.Random(region)) for region in range(100)]
    in_50_ms = Counter(pause_s // 0.05 for pause_s in pauses_s)
    assert max(in_50_ms.values()) <= 20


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
