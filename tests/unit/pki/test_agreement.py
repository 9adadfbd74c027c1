"""Whether our wall clock may be believed: only once a peer has told one that is close to it."""

import pytest

from intertie.pki.clock_trust import ClockTrust
from tests.support.clock import FakeClock

DAY_MS = 86_400_000


def test_a_clock_is_believed_from_the_first_peer_on_that_agrees() -> None:
    agreement, clock = ClockTrust(), FakeClock()
    assert not agreement.is_trusted(clock.now())
    agreement.observe("regions/eu", -9 * DAY_MS, clock.now())
    assert not agreement.is_trusted(clock.now())
    agreement.observe("regions/us", 30_000, clock.now())
    assert agreement.is_trusted(clock.now())
    assert agreement.is_trusted(clock.advance(30 * 86_400)), "the boot clock vouches"


@pytest.mark.parametrize("step_s", [3_600, -3_600])
def test_a_clock_that_is_set_anew_needs_another_word(step_s: int) -> None:
    agreement, clock = ClockTrust(), FakeClock()
    agreement.observe("regions/eu", 0, clock.now())
    assert not agreement.is_trusted(clock.step_utc(step_s))
    agreement.observe("regions/eu", 0, clock.now())
    assert agreement.is_trusted(clock.now())


def test_a_peer_with_another_clock_is_named_until_it_agrees_or_is_heard_of_no_more() -> None:
    agreement, clock = ClockTrust(), FakeClock()
    agreement.observe("regions/eu", DAY_MS, clock.now())
    agreement.observe("regions/us", -DAY_MS, clock.now())
    assert agreement.skewed_peers(clock.now()) == {"regions/eu": DAY_MS, "regions/us": -DAY_MS}
    agreement.observe("regions/eu", 0, clock.now())
    assert agreement.skewed_peers(clock.now()) == {"regions/us": -DAY_MS}
    assert agreement.skewed_peers(clock.advance(601)) == {}
