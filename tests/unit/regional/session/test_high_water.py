"""A region keeps the newest mark of the federation, over its own restarts."""

from intertie.model.federation_session import HighWater, LeaseGrant
from intertie.store.codec import decoder, encode
from regional.domain.rows import HIGH_WATER
from tests.support.regional import Region


def _told(region: Region, generation: int, mark_ms: int) -> None:
    mark = HighWater(generation=generation, mark_ms=mark_ms, proof="p")
    region.said(LeaseGrant(seq=9, lease_ms=1_000, high_water=mark))


def test_the_newest_mark_is_kept_and_a_newer_generation_counts_more(linked: Region) -> None:
    _told(linked, 1, 500)
    _told(linked, 1, 400)
    assert linked.core.session.high_water.mark_ms == 500
    _told(linked, 2, 100)
    assert linked.rows[HIGH_WATER, "only"] == linked.core.session.high_water
    linked.restart()
    kept = linked.core.session.high_water
    assert (kept.generation, kept.mark_ms, kept.proof) == (2, 100, "p")
    assert decoder(HighWater)(encode(kept)) == kept
