"""The wall clock is trusted only after a peer has reported a similar time."""

import pytest

from serverlib.identity.clock_trust import ClockTrust
from tests.support.clock import FakeClock

DAY_MS = 86_400_000


def test_clock_is_trusted_after_one_peer_agrees() -> None:
    trust, clock = ClockTrust(), FakeClock()
    assert not trust.is_trusted(clock.now())
    trust.observe("regions/eu", -9 * DAY_MS, clock.now())
    assert not trust.is_trusted(clock.now())
    trust.observe("regions/us", 30_000, clock.now())
    assert trust.is_trusted(clock.now())
    assert trust.is_trusted(clock.advance(30 * 86_400)), "trust lasts while both clocks advance"


@pytest.mark.parametrize("step_s", [3_600, -3_600])
def test_clock_jump_requires_a_new_confirmation(step_s: int) -> None:
    trust, clock = ClockTrust(), FakeClock()
    trust.observe("regions/eu", 0, clock.now())
    assert not trust.is_trusted(clock.step_utc(step_s))
    trust.observe("regions/eu", 0, clock.now())
    assert trust.is_trusted(clock.now())


def test_skewed_peer_is_reported_until_it_agrees_or_times_out() -> None:
    trust, clock = ClockTrust(), FakeClock()
    trust.observe("regions/eu", DAY_MS, clock.now())
    trust.observe("regions/us", -DAY_MS, clock.now())
    assert trust.skewed_peers(clock.now()) == {"regions/eu": DAY_MS, "regions/us": -DAY_MS}
    trust.observe("regions/eu", 0, clock.now())
    assert trust.skewed_peers(clock.now()) == {"regions/us": -DAY_MS}
    assert trust.skewed_peers(clock.advance(601)) == {}
