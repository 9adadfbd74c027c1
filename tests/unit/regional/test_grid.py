"""Grid feeds: their formats, bad data, and the carbon of metered energy."""

import json
import math
import os
from pathlib import Path

import pytest

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.skus import carbon_grams
from intertie.model.grid import GridData, GridPoint
from intertie.model.meters import ENERGY_METER
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.units import HOUR_MS
from regional.adapters.grid import GridFeed
from regional.adapters.grid_formats import parse_feed
from regional.config import GridSection
from regional.domain.events import GridChanged
from serverlib.model.agent_session import CheckpointOffer, StartRun, StopRun, UsageSample
from serverlib.model.federation_session import CancelRun
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.json_server import serve_json
from tests.support.regional import CAPABILITY, Region, present, sent

NOON_MS = 1_767_268_800_000
MAPS = {"zone": "DE", "carbonIntensity": 200, "datetime": "2026-01-01T12:00:00.000Z"}
PERIOD = {"from": "2026-01-01T12:00Z", "to": "2026-01-01T12:30Z"}


def parse(document: object) -> GridData:
    content = json.dumps(document).encode()
    return GridData(tuple(parse_feed(content, written_ms=NOON_MS, max_age_ms=HOUR_MS, pue=1.5)))


@pytest.mark.parametrize(
    "document",
    [
        {"g_per_kwh": 250, "pue": 1.2},
        MAPS,
        {"history": [MAPS, {"carbonIntensity": None, "datetime": "2026-01-01T13:00:00Z"}]},
        {"forecast": [MAPS]},
        {"data": [{**PERIOD, "intensity": {"forecast": 180, "actual": 200}}]},
        {"data": [{"regionid": 1, "data": [{**PERIOD, "intensity": {"forecast": 200}}]}]},
        {"data": {"data": [{**PERIOD, "intensity": {"forecast": 200, "actual": None}}]}},
    ],
)
def test_formats(document: object) -> None:
    assert parse(document).mean_factor(NOON_MS, NOON_MS + 9 * HOUR_MS) == pytest.approx(300)
    assert parse(document).describe(NOON_MS + HOUR_MS) == "unknown: the feed is stale"


@pytest.mark.parametrize(
    "document",
    [
        *({"g_per_kwh": value} for value in (0, -1, 1e6, math.nan, 10**400, "9", True, None)),
        *({"g_per_kwh": 9, "pue": value} for value in (0.5, 120, math.nan, None)),
        *({"g_per_kwh": 9, "from": value} for value in ("today", 5, "2026-01-01T12:00")),
        {"data": [{"regions": [{"intensity": {"forecast": n}} for n in (1, 2)]}]},
        {"error": "Invalid auth-token"},
    ],
)
def test_absurd_feeds_are_refused(document: object) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        parse(document)


async def test_values_outlast_an_outage_but_not_absurd_content(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret\n")
    clock, document, seen = SystemClock(), {"g_per_kwh": 80}, list[GridData]()
    with serve_json(document, {"auth-token": "secret"}) as url:
        feed = GridFeed(GridSection(source=url, token_file=tmp_path / "token"), clock, seen.append)
        await feed.refresh()
        (tmp_path / "token").write_text("expired")
        await feed.refresh()
        assert seen[-1].describe(clock.now().utc_ms) == (
            "80 g CO2e/kWh, PUE 1; the last read failed: HTTP status 401"
        )
        (tmp_path / "token").write_text("secret")
        document["g_per_kwh"] = -5
        await feed.refresh()
    assert seen[-1].describe(clock.now().utc_ms).startswith("unknown: -5 g")
    assert present(seen[-1].at(seen[0].points[0].since_ms)).g_per_kwh == 80


async def test_a_file_that_nobody_updates_becomes_stale(tmp_path: Path) -> None:
    path, seen = tmp_path / "grid.json", list[GridData]()
    path.write_text('{"g_per_kwh": 80}')
    os.utime(path, (1_000, 1_000))
    for max_age, text in ((HOUR_MS, "stale"), (10**13, "80 g")):
        config = GridSection(source=str(path)).model_copy(update={"max_age": max_age})
        await GridFeed(config, SystemClock(), seen.append).refresh()
        assert text in seen[-1].describe(SystemClock().now().utc_ms)


@pytest.fixture
def start(region: Region) -> StartRun:
    region.restart()
    region.connect_federation()
    region.attach(capability=changed(CAPABILITY, devices=simulated_devices("T4:1")))
    resources = Resources(accelerators=Accelerators(count=1))
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=resources)
    (command,) = sent(region.assign(spec)[1], StartRun)
    region.report_running("n1", command)
    return command


def test_energy_has_the_factor_of_its_own_time(region: Region, start: StartRun) -> None:
    at = region.now.utc_ms
    points = (GridPoint(at, at + 1_000, 100, 1.5), GridPoint(at + 1_000, at + HOUR_MS, 900))
    region.handle(GridChanged(GridData(points)))
    region.advance_ms(2_000)
    sample = UsageSample(
        task=start.task,
        token=start.token,
        interval=1,
        start_ms=at,
        end_ms=at + 1_000,
        boot_ms=1_000,
        cpu_used_ms=0,
        memory_peak=0,
        energy_mj=3_600_000,
    )
    region.from_node("n1", sample)
    (record,) = (each for each in region.records("usage") if each["meter"] == ENERGY_METER)
    tariff = PriceList("1", "EUR", 2, {}, grid_mg_per_kwh=(500_000,))
    assert float(present(carbon_grams(record, tariff))) == 0.15


@pytest.mark.parametrize(
    ("age_ms", "logs_only", "stops"),
    [(1_000, False, True), (31_000, False, False), (0, True, False)],
)
def test_a_move_stops_only_a_run_that_has_just_saved(
    region: Region, start: StartRun, age_ms: int, logs_only: bool, stops: bool
) -> None:
    move = CancelRun(
        task=start.task,
        epoch=start.token.epoch,
        reason="",
        evict=True,
        max_unsaved_ms=30_000,
    )
    assert not sent(region.from_federation(move), StopRun)
    offer = CheckpointOffer(
        task=start.task,
        token=start.token,
        step=1,
        manifest="a" * 64,
        size=1,
        logs_only=logs_only,
        written_boot_ms=region.now.utc_ms - age_ms - region.run(move.task).placement.started_ms,
    )
    region.from_node("n1", offer)
    assert bool(sent(region.from_federation(move), StopRun)) == stops
