"""The rates of links and of downloads, and whose word changes which estimate."""

import pytest

from federation.domain.routing.history import DOWNLOAD_TTL_MS
from federation.domain.routing.transfers import transfer_time
from intertie.base.values import changed
from intertie.model.checkpoint_rates import CheckpointRates
from intertie.model.spec import DataItem, Placement
from intertie.model.states import RunState
from intertie.model.units import GIB, MIB
from tests.support.federation import PROJECT, CoreHarness, make_spec

SIZE = 1000 * GIB
ASSUMED_S = 8590
IN_BUCKET = DataItem(name="set", uri="s3://bucket/set/", size=SIZE)
AT_HOME = changed(IN_BUCKET, at=("home",))


def seconds(
    harness: CoreHarness, item: DataItem, region: str = "eu", project: str = PROJECT
) -> int:
    router = harness.core.router
    single = router.classes.of(make_spec(data=(item,)), project=project)
    member = harness.core.fleet.members[region]
    return round(transfer_time(single, member, router.facts(harness.clock.now()))[0] / 1000)


def download(harness: CoreHarness, item: DataItem, bytes_per_s: int) -> None:
    task = harness.run_task(make_spec(data=(item,), placement=Placement(only=("eu",))))
    for _ in range(3):  # Each update repeats the rates.
        harness.update(task, RunState.RUNNING, fetch_rates={"data[0]": bytes_per_s})


def test_measured_link_counts_for_all_projects_but_only_for_its_receiver(
    harness: CoreHarness,
) -> None:
    harness.connect("home", checkpoint_rates=CheckpointRates(fetch={"us": MIB}))
    harness.connect("eu", checkpoint_rates=CheckpointRates(fetch={"home": 10 * MIB}))
    harness.connect("us")
    times = [seconds(harness, AT_HOME, region, "other") for region in ("home", "eu", "us")]
    assert times == [0, 102_400, ASSUMED_S]


@pytest.mark.parametrize("item", [IN_BUCKET, AT_HOME])
def test_download_counts_at_once_for_its_project_source_and_region(
    harness: CoreHarness, item: DataItem
) -> None:
    harness.connect("home")
    harness.connect("us")
    download(harness, item, 10 * MIB)
    assert seconds(harness, changed(item, uri="s3://bucket/next/")) == 102_400
    assert seconds(harness, item, "us") == ASSUMED_S
    assert seconds(harness, changed(IN_BUCKET, uri="s3://another/set/")) == ASSUMED_S


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        ([MIB], ASSUMED_S),
        ([16 * GIB], ASSUMED_S),
        ([MIB, GIB], ASSUMED_S),
        ([MIB, 20 * MIB], 51_200),
    ],
)
def test_downloads_from_a_region_count_for_others_once_two_projects_agree(
    harness: CoreHarness, rates: list[int], expected: int
) -> None:
    harness.connect("eu")
    history, now_ms = harness.core.router.history, harness.clock.now().utc_ms
    for number, rate in enumerate(rates):
        history.record_fetch(f"project-{number}", "home", "eu", rate, now_ms)
    assert seconds(harness, AT_HOME, project="other") == expected


def test_one_slow_download_is_outvoted(harness: CoreHarness) -> None:
    for rate in (GIB, MIB):
        download(harness, IN_BUCKET, rate)
    assert seconds(harness, IN_BUCKET) == 1000


@pytest.mark.parametrize(("rate", "expected"), [(1, 1_024_000), (1 << 60, 62), (-1, ASSUMED_S)])
def test_reported_rate_is_bounded(harness: CoreHarness, rate: int, expected: int) -> None:
    download(harness, IN_BUCKET, rate)
    assert seconds(harness, IN_BUCKET) == expected


def test_download_survives_a_restart_until_it_expires(harness: CoreHarness) -> None:
    download(harness, IN_BUCKET, GIB)
    at_ms = harness.clock.now().utc_ms
    harness.advance(11)
    harness.restart()
    rate_at = harness.core.router.history.fetch_rate
    assert rate_at(PROJECT, "s3:bucket", "eu", at_ms + DOWNLOAD_TTL_MS) == GIB
    assert rate_at(PROJECT, "s3:bucket", "eu", at_ms + DOWNLOAD_TTL_MS + 1) == 0
