"""A federation uses a region that only lends like any other, and says what must stay at home."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from devcluster.layout import PROJECT, REGION
from intertie.api.federation.v1.task_service_pb2 import GetTaskRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError
from intertie.model.spec import CheckpointSpec
from intertie.sdk.projects import ProjectClient
from tests.support.cluster import connect
from tests.support.partners import LENT_REGION, PARTNER, TwoLabs, admin_of, two_labs

WORKSPACE = f"""
name: desk
kind: workspace
run: {{command: [sleep, "600"]}}
placement: {{only: [{LENT_REGION}]}}
"""


@pytest.fixture
def labs() -> Iterator[TwoLabs]:
    with two_labs() as started:
        yield started


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_a_full_federation_borrows_and_keeps_copies_there(
    labs: TwoLabs, tmp_path: Path
) -> None:
    async with connect(labs.borrower) as user, admin_of(labs.borrower) as admin:
        script = "echo 1 > $INTERTIE_CHECKPOINT_DIR/state; sleep 600"
        checkpoint = CheckpointSpec(interval=1_000, settle=200)
        first = await user.submit(script, large=True, move=True, checkpoint=checkpoint)
        assert (await user.wait_running(first)).region == REGION
        await labs.lend()

        second = await user.submit("sleep 600", large=True)
        assert (await user.wait_running(second)).region == LENT_REGION
        await user.wait_until(
            first, lambda task: LENT_REGION in {copy.region for copy in task.copies}, "a copy"
        )

        (tmp_path / "desk.yaml").write_text(WORKSPACE)
        plan = await asyncio.to_thread(labs.borrower.cli, "plan", tmp_path / "desk.yaml")
        sentence = "belongs to another federation and only lends, so it cannot run a workspace"
        assert sentence in " ".join((plan.stdout + plan.stderr).split())
        listed = await asyncio.to_thread(labs.borrower.cli, "region", "list")
        assert listed.stdout.count("only lends") == 1
        with pytest.raises(IntertieError, match="cannot be a home"):
            await ProjectClient(admin.connection).set_home(PROJECT, LENT_REGION)
        with pytest.raises(IntertieError, match="is not projects/PROJECT"):
            await admin.connection.unary(
                TaskServiceStub,
                "GetTask",
                GetTaskRequest(name=f"projects/{PROJECT}.{PARTNER}/tasks/{first.id}"),
            )
