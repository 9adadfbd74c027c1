"""Stock programs give the same steps, rows and files through Intertie as on one machine.

Each start of a library costs seconds, so each program meets only some combinations of cause and
point. INTERTIE_TEST_ALL_STOPS=1 runs all of them.
"""

import asyncio
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.differential.same_result import scenarios
from tests.differential.same_result.comparison import assert_same_result
from tests.differential.same_result.scenarios import (
    StopCause,
    StopPoint,
    StopScenario,
    plan_stops,
    plan_two_kills,
)
from tests.support.cluster import LONG_LEASES, LeaseSettings, RealCluster, make_cluster

EVICTION, SIGKILL, LOST_NODE = StopCause
AFTER_SAVE, BETWEEN_SAVES, WITHIN_FILE, BETWEEN_FILES = StopPoint

SAMPLE = (
    plan_stops(
        scenarios.INFERENCE,
        (SIGKILL, BETWEEN_SAVES),
        (EVICTION, BETWEEN_SAVES),
        (SIGKILL, AFTER_SAVE),
    ),
    plan_stops(
        scenarios.INFERENCE,
        (EVICTION, BETWEEN_FILES),
        (SIGKILL, BETWEEN_FILES),
        (SIGKILL, WITHIN_FILE),
    ),
    plan_stops(scenarios.INFERENCE, (LOST_NODE, AFTER_SAVE), (LOST_NODE, WITHIN_FILE)),
    plan_stops(
        scenarios.SB3, (EVICTION, AFTER_SAVE), (EVICTION, BETWEEN_FILES), (SIGKILL, WITHIN_FILE)
    ),
    plan_stops(
        scenarios.KERAS, (SIGKILL, AFTER_SAVE), (EVICTION, BETWEEN_FILES), (SIGKILL, WITHIN_FILE)
    ),
    plan_stops(
        scenarios.ORBAX, (LOST_NODE, WITHIN_FILE), (EVICTION, AFTER_SAVE), (SIGKILL, BETWEEN_FILES)
    ),
    plan_stops(
        scenarios.XGBOOST, (EVICTION, BETWEEN_FILES), (SIGKILL, AFTER_SAVE), (SIGKILL, WITHIN_FILE)
    ),
    plan_stops(scenarios.XGBOOST, (EVICTION, BETWEEN_SAVES), (LOST_NODE, WITHIN_FILE)),
    plan_stops(
        scenarios.OPTUNA, (EVICTION, AFTER_SAVE), (SIGKILL, WITHIN_FILE), (LOST_NODE, BETWEEN_SAVES)
    ),
    plan_stops(
        scenarios.MLFLOW,
        (LOST_NODE, BETWEEN_FILES),
        (EVICTION, BETWEEN_SAVES),
        (SIGKILL, BETWEEN_FILES),
    ),
    plan_stops(
        scenarios.TRAINER, (EVICTION, BETWEEN_FILES), (SIGKILL, AFTER_SAVE), (SIGKILL, WITHIN_FILE)
    ),
    plan_stops(
        scenarios.LIGHTNING,
        (SIGKILL, WITHIN_FILE),
        (EVICTION, BETWEEN_SAVES),
        (SIGKILL, BETWEEN_FILES),
    ),
    plan_stops(
        scenarios.DUCKDB, (EVICTION, AFTER_SAVE), (SIGKILL, WITHIN_FILE), (SIGKILL, BETWEEN_FILES)
    ),
    plan_stops(
        scenarios.SNAKEMAKE,
        (SIGKILL, AFTER_SAVE),
        (SIGKILL, WITHIN_FILE),
        (EVICTION, BETWEEN_FILES),
    ),
    plan_two_kills(replace(scenarios.TRAINER, next_file="*/training_args.bin")),
    *map(plan_two_kills, (scenarios.LIGHTNING, scenarios.DCP, scenarios.TORCH)),
)
ALL_STOPS = tuple(
    plan_stops(program, *((cause, point) for cause in StopCause))
    for program in {each.program.name: each.program for each in SAMPLE}.values()
    for point in StopPoint
    # After SIGTERM, Snakemake waits for the paused step.
    if program is not scenarios.SNAKEMAKE or point in (WITHIN_FILE, BETWEEN_FILES)
)
SELECTED = ALL_STOPS if "INTERTIE_TEST_ALL_STOPS" in os.environ else SAMPLE


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    cluster = make_cluster()
    timing = {"agent_lease": "30s", "unknown_after": "10s", "notice": "10s"}
    cluster.leases = LeaseSettings(LONG_LEASES.federation, timing)
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.mark.heavy
@pytest.mark.timeout(1_200)
@pytest.mark.skipif(not scenarios.ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
@pytest.mark.parametrize("scenario", SELECTED, ids=str)
async def test_stock_program(cluster: RealCluster, scenario: StopScenario, tmp_path: Path) -> None:
    if scenario.program is scenarios.LIGHTNING and os.geteuid() != 0:
        pytest.skip("Lightning needs the same path in each run, which only the sandbox gives it")
    await asyncio.to_thread(cluster.heal)
    await assert_same_result(cluster, scenario, tmp_path, step_ms=1_200)
