"""When a region dials its federation again."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace
from typing import Any

from intertie.errors import Reason, error
from regional.adapters.federation_client import MAX_BACKOFF_S, FederationClient, jittered_s
from tests.support.clock import FakeClock
from tests.support.waiting import eventually


def test_regions_that_lost_the_federation_together_do_not_come_back_together() -> None:
    pauses_s = [jittered_s(MAX_BACKOFF_S, random.Random(region)) for region in range(100)]
    in_50_ms = Counter(pause_s // 0.05 for pause_s in pauses_s)
    assert max(in_50_ms.values()) <= 20


class Breaking(FederationClient):
    """Its stream breaks in the moment in which it is hung up."""

    streams = 0

    async def _attach(self) -> None:
        self.streams += 1
        assert self.streams == 1, "it would dial for ever"
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise error(Reason.UNREACHABLE, "The stream broke.") from None


async def test_a_link_that_breaks_while_it_is_stopped_does_not_dial_again() -> None:
    peers: Any = SimpleNamespace(clock=FakeClock(), rng=random.Random(1))
    link = Breaking("federation:1", "federation", peers, hello_timeout_s=1)
    link.start()
    await eventually(lambda: link.streams)
    await link.stop()
    assert link.streams == 1
