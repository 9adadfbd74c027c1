"""Bandwidth estimates from recent transfers."""

from regional.domain.transfer_rates import TransferRates
from serverlib.model.federation_session import BandwidthReport

MIB, S = 1 << 20, 1_000_000_000


def test_report_has_median_rate_and_age() -> None:
    known = TransferRates()
    assert known.report(0) is None
    for number, took_s in enumerate((1, 2, 4)):
        assert known.add(8 * MIB, took_s * S, at_ns=number * S)
    assert known.report(5 * S) == BandwidthReport(bytes_per_s=4 * MIB, transfers=3, age_ms=3_000)


def test_short_transfer_is_ignored() -> None:
    known = TransferRates()
    assert not known.add(MIB, S, at_ns=0)
    assert known.report(0) is None
