"""The text that `task show` has while a node downloads."""

from edge_agent.node_disk.progress import TransferMeter
from intertie.formats.run_status import format_amount
from tests.support.clock import FakeClock

GIB = 1 << 30


def test_the_rate_leaves_out_what_an_earlier_attempt_downloaded() -> None:
    clock = FakeClock()
    meter = TransferMeter("data[0]", clock)
    assert format_amount(meter(50 * GIB, 100 * GIB)) == "50.0GiB of 100.0GiB (50%)"
    clock.advance(20)
    text = "60.0GiB of 100.0GiB (60%), 512.0MiB/s, 1m20s left"
    assert format_amount(meter(60 * GIB, 100 * GIB)) == text
    clock.advance(20)
    assert format_amount(meter(60 * GIB, 100 * GIB)) == text, (
        "a stalled download must not look active"
    )
