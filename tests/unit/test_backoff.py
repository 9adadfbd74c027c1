"""The shared retry policy."""

import random
from collections import Counter

from intertie.base.backoff import Backoff
from tests.support.clock import FakeClock


def test_delays_double_up_to_the_limit_and_start_over() -> None:
    backoff = Backoff(1, 8, random.Random(1))
    for limit_s in (1, 2, 4, *[8] * 2000):
        assert limit_s / 2 <= backoff.next_delay_s() <= limit_s
    backoff.reset()
    assert backoff.next_delay_s() <= 1


def test_jitter_spreads_reconnects() -> None:
    delays_s = [Backoff(1, 1, random.Random(seed)).next_delay_s() for seed in range(100)]
    assert max(Counter(delay_s // 0.05 for delay_s in delays_s).values()) <= 20


def test_only_a_new_highest_position_ends_a_stall() -> None:
    backoff, clock = Backoff(), FakeClock()
    for position, expected_s in ((0, 0), (0, 10), (5, 0), (2, 10), (5, 20), (6, 0)):
        clock.advance(10)
        assert backoff.stalled_s(clock, position) == expected_s
