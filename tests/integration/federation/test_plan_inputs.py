"""A plan locates `task:` inputs as the router does for a submitted task."""

from federation.app import Application
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.model.names import TaskName
from intertie.model.spec import DataItem, Placement
from intertie.wire.tasks import plan_from_pb, spec_to_pb
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import PARENT, FederationHarness, make_create, make_spec
from tests.support.waiting import eventually


async def test_plan_counts_the_transfer_of_a_finished_tasks_outputs(
    harness: FederationHarness, replica: Application, eu: FakeRegion, tasks: TaskServiceStub
) -> None:
    await harness.region(replica.address, "us", jurisdiction="US/US-VA/iad1").attach()
    name = (await tasks.CreateTask(make_create(placement=Placement(only=("eu",))))).name
    await eu.run_of(name)
    await eu.end(name, outputs={"corpus": bytes(1 << 20)})
    corpus = DataItem(name="corpus", uri=f"task:{TaskName.parse(name).id}/corpus")
    reader = pb.PlanTaskRequest(parent=PARENT, spec=spec_to_pb(make_spec(data=(corpus,))))

    async def only_us_must_copy() -> bool:
        plan = plan_from_pb(await tasks.PlanTask(reader))
        must_copy = {v.region: v.score.transfer_ms > 0 for v in plan.verdicts if v.score}
        return must_copy == {"eu": False, "us": True}

    await eventually(only_us_must_copy, what="a plan that finds the outputs in eu")
