"""The quick case of tests/differential/same_result, in the shared federation."""

from pathlib import Path

from tests.differential.same_result.comparison import assert_same_result
from tests.differential.same_result.scenarios import INFERENCE, StopCause, StopPoint, plan_stops
from tests.support.cluster import RealCluster


async def test_an_evicted_inference_ends_with_all_rows_and_its_early_output(
    cluster: RealCluster, tmp_path: Path
) -> None:
    scenario = plan_stops(INFERENCE, (StopCause.EVICTION, StopPoint.AFTER_SAVE))
    await assert_same_result(cluster, scenario, tmp_path, step_ms=0)
