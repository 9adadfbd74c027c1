"""`bill usage --by home`, from signed logs to the rows that each role may read."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from intertie.billing.metering.observation import RunObservation
from intertie.model.meters import DEVICE_METER
from intertie.model.names import HOME_LABEL
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.month import Month

RUNS = (
    ("acme", None),  # In eu, assigned by 0.5.
    ("acme", "eu"),  # In us.
    ("acme", "eu"),  # At home.
    ("beta", "us"),  # At home.
    ("demo", ""),  # In eu.
    ("acme", "us"),  # At its new home.
    ("beta", "us"),  # In eu. It is reclaimed, and loses a minute.
)
"""The project and home of a run on every fourth day. Each holds 60 devices for three minutes."""


class TwoLabs(Month):
    def observation(self, n: int) -> RunObservation:
        observed = super().observation(n)
        project, home = RUNS[n]
        resources = {**observed.grant.resources, DEVICE_METER: 60_000}
        grant = replace(observed.grant, project=project, payer=project, resources=resources)
        return replace(observed, grant=grant, labels={} if home is None else {HOME_LABEL: home})


@pytest.fixture(scope="module")
def billed(
    tmp_path_factory: pytest.TempPathFactory, background: BackgroundLoop
) -> Iterator[BilledMonth]:
    month = TwoLabs(period=last_month().period, regions=("eu", "us"), tasks=len(RUNS))
    with billed_month(month, tmp_path_factory.mktemp("homes"), background) as billed:
        billed.close_month()
        yield billed


def hours(billed: BilledMonth, identity: str, *period: str) -> dict[str | None, list[str | None]]:
    """Return the hours at home, lent, borrowed, lost and unclassified, by home."""
    period = period or ("--month", billed.month.period)
    rows = billed.harness.json("bill", "usage", "--by=home", *period, identity=identity)["rows"]
    return {row["home"]: list(row.values())[4:] for row in rows}


def test_each_run_counts_for_the_home_that_it_had(billed: BilledMonth) -> None:
    assert hours(billed, BILLING) == {
        None: ["0", "0", "3", "0", None],
        "eu": ["3", "6", "3", "0", "3"],
        "us": ["6", "3", "3", "1", None],
    }
    assert hours(billed, BILLING, "--since=90d") == hours(billed, BILLING)
    days = (f"--since={billed.month.period}-09", f"--until={billed.month.period}-13")
    assert hours(billed, BILLING, *days) == {"eu": ["3", "0", "0", "0", None]}
    assert billed.rows("reconcile") == []


def test_any_group_has_any_period(billed: BilledMonth) -> None:
    def device_hours(*period: str) -> dict[str, str]:
        rows = billed.harness.json("bill", "usage", *period, identity=BILLING)["rows"]
        return {row["project"]: row["device_hours"] for row in rows}

    assert device_hours("--since=365d") == device_hours("--month", billed.month.period)
    days = (f"--since={billed.month.period}-09", f"--until={billed.month.period}-13")
    assert list(device_hours(*days).values()) == ["3"]


def test_a_project_that_only_claims_a_home_sees_only_its_own_hours(billed: BilledMonth) -> None:
    billed.harness.ok("project", "update", "beta", "--home", "us", identity="admin/root")
    assert hours(billed, "project/beta/ann") == {"us": ["3", None, "3", "1", None]}
    assert hours(billed, "us:operator/olga") == {"us": ["6", "3", "3", "1", None]}


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ("--by=hour --since=7d", "--month"),
        ("--by=name --until=2026-01-01", "since"),
        ("--by=home --since=7d --month=2026-01", "month"),
        ("--by=home --until=2026-01-01", "since"),
        ("--by=home --since=2026-01-02 --until=2026-01-02", "is not after"),
        ("--by=home --payer=acme", "payer"),
    ],
)
def test_no_option_is_ignored(billed: BilledMonth, options: str, problem: str) -> None:
    result = billed.harness.cli("bill", "usage", *options.split(), identity=BILLING)
    assert not result.stdout
    assert problem in result.stderr
