"""The region stores the federation's newest high-water mark."""

from intertie.base.codec import decoder, encode
from regional.domain.rows import HIGH_WATER
from serverlib.model.federation_session import HighWater, LeaseGrant
from tests.support.regional import (
    Region,
    present,
)


def _grant(region: Region, generation: int, mark_ms: int) -> None:
    mark = HighWater(generation=generation, mark_ms=mark_ms, proof="p")
    region.from_federation(LeaseGrant(seq=9, lease_ms=1_000, high_water=mark))


def test_newest_mark_is_stored_and_generation_takes_precedence(connected: Region) -> None:
    _grant(connected, 1, 500)
    _grant(connected, 1, 400)
    assert present(connected.core.sessions.own.high_water).mark_ms == 500
    _grant(connected, 2, 100)
    assert connected.rows[HIGH_WATER, "only"] == connected.core.sessions.own.high_water
    connected.restart()
    stored = present(connected.core.sessions.own.high_water)
    assert (stored.generation, stored.mark_ms, stored.proof) == (2, 100, "p")
    assert decoder(HighWater)(encode(stored)) == stored
