"""The text that `task show` has while a node downloads."""

from edge_agent.run_files.progress import TransferText
from tests.support.clock import FakeClock

GIB = 1 << 30


def test_the_rate_leaves_out_what_an_earlier_attempt_downloaded() -> None:
    clock = FakeClock()
    describe = TransferText("data[0]", clock)
    assert describe(50 * GIB, 100 * GIB) == "data[0]: 50.0GiB of 100.0GiB (50%)"
    clock.advance(20)
    text = "data[0]: 60.0GiB of 100.0GiB (60%), 512.0MiB/s, 1m20s left"
    assert describe(60 * GIB, 100 * GIB) == text
    clock.advance(20)
    assert describe(60 * GIB, 100 * GIB) == text, "a stalled download must not look active"
