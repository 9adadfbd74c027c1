"""Bandwidth is the median of transfers that were long enough to tell."""

from intertie.latency import Transfers
from intertie.model.federation_session import BandwidthReport

MIB, S = 1 << 20, 1_000_000_000


def test_the_median_of_the_newest_transfers_is_told_with_its_age() -> None:
    known = Transfers()
    assert known.report(0) is None
    for number, took_s in enumerate((1, 2, 4)):
        assert known.add(8 * MIB, took_s * S, at_ns=number * S)
    assert known.report(5 * S) == BandwidthReport(bytes_per_s=4 * MIB, transfers=3, age_ms=3_000)


def test_a_short_transfer_tells_nothing_of_the_width_of_the_way() -> None:
    known = Transfers()
    assert not known.add(MIB, S, at_ns=0)
    assert known.report(0) is None
