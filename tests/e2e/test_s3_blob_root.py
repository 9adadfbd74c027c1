"""In a region whose blob root is in S3, checkpoints and outputs bypass the region's process."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, connect, count_metric, make_cluster
from tests.support.s3_server import S3Server

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(400)]

SIZE = 20_000_000


@pytest.fixture
def s3_cluster(tmp_path: Path) -> Iterator[RealCluster]:
    with S3Server(tmp_path / "s3") as s3, patch.dict(os.environ, s3.env):
        cluster = make_cluster(1)
        cluster.change("region", "", blobs=s3.uri("blobs"))
        try:
            cluster.up(1)
            yield cluster
        finally:
            cluster.end()


async def test_only_a_download_crosses_the_region(s3_cluster: RealCluster, tmp_path: Path) -> None:
    port = s3_cluster.description.regions["region"].ports.telemetry
    enter = 'cd "$INTERTIE_CHECKPOINT_DIR"; '
    async with connect(s3_cluster) as user:
        script = f"head -c {SIZE} /dev/urandom > model; head -c 1000000 model > head"
        first = await user.wait(await user.submit(enter + script))
        script = 'cat model head > "$INTERTIE_OUTPUT_DIR/both"'
        second = await user.wait(await user.submit(enter + script, resume_from=first.id))
        assert (second.state, second.message) == (TaskState.SUCCEEDED, "")
        assert (
            count_metric(port, "in", "blob_bytes") + count_metric(port, "out", "blob_bytes")
            < SIZE / 100
        )
        await user.client.download_outputs(str(second.name), tmp_path / "out")
    content = (tmp_path / "out" / "both").read_bytes()
    assert content[SIZE:] == content[:1_000_000]
    assert count_metric(port, "out", "blob_bytes") > SIZE


async def test_small_results_are_stored_and_read_together(s3_cluster: RealCluster) -> None:
    script = """echo "{\\"loss\\": $INTERTIE_ARRAY_INDEX}" > "$INTERTIE_OUTPUT_DIR/metrics.json" """
    async with connect(s3_cluster) as user:
        array = await user.wait(await user.submit(script, array=12))
        with patch("intertie.sdk.calls.outputs.read_result", side_effect=AssertionError("alone")):
            members = await user.client.sweep_members(array)
    assert [member.metrics for member in members] == [{"loss": index} for index in range(12)]
