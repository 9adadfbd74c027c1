"""Chapter: who the regions are, and that a task runs only where the law lets it, and is only read
there.
"""

from examples.demo.scene import CORE, EDGE, EUROPE, Scene
from examples.demo.verdicts import fails, show_plan
from intertie.errors import IntertieError, Reason
from intertie.model.spec import Resources
from intertie.model.states import TaskState
from intertie.sdk.resources import Region
from intertie.values import changed

NODES = 2
GREAT_MEMORY = 1 << 40


async def show_regions(scene: Scene) -> None:
    """The regions as the federation sees them, once all have told what they have."""
    present = scene.cluster.description.present

    async def ask() -> list[Region]:
        return [region async for region in scene.client.list_regions()]

    def have_nodes(regions: list[Region]) -> bool:
        return sum(_nodes(region) == NODES for region in regions) == len(present)

    regions = await scene.until(ask, have_nodes, "the nodes of each region")
    scene.tell.table(
        ("REGION", "JURISDICTION", "NODES", "PLACE"),
        [(r.id, r.jurisdiction, _nodes(r), present[r.id].place) for r in regions],
    )


def _nodes(region: Region) -> int:
    return sum(found.nodes for found in region.summary.classes) if region.summary else 0


async def law(scene: Scene) -> None:
    """Bound to the EU, bound to China: the plan, the run, and who may read the log."""
    tell = scene.tell
    tell.heading("The law: where may a task run, and who may read what it says?")
    await _plan(scene)
    await _submit_without_relay(scene)
    west = await scene.submit("eu-only", {"residency.allow_relay": "true"})
    east = await scene.submit("cn-only")
    task = await scene.ended(west)
    tell.check(
        (task.state, task.region) == (TaskState.SUCCEEDED, EUROPE),
        f"eu-only has {task.state} in {task.region}",
    )
    tell.check(task.relays, f"the relay through {', '.join(task.relays)} is on record")
    await _read_from_suzhou(scene, west)
    task = await scene.ended(east)
    tell.check(
        task.state is TaskState.SUCCEEDED and task.region in (EDGE, CORE),
        f"cn-only has {task.state} in {task.region}",
    )


async def _plan(scene: Scene) -> None:
    tell = scene.tell
    tell.command(f"intertie plan {scene.file('eu-only')}")
    plan = await scene.until_plan("eu-only", lambda plan: plan.chosen, "a region in the EU")
    show_plan(tell, plan)
    tell.check(plan.chosen == EUROPE, f"bound to the EU, the plan names {plan.chosen}")
    others = [verdict for verdict in plan.verdicts if verdict.region != EUROPE]
    only_law = others and all(fails(verdict) == ["residency"] for verdict in others)
    tell.check(only_law, "the others fail the law and nothing else")
    file = scene.file("eu-only")
    big = changed(scene.spec("eu-only"), resources=Resources(memory=GREAT_MEMORY))
    refused = await scene.client.plan_task(big, base=file.parent)
    tell.check(not refused.chosen, f"with 1 TiB of memory: {refused.remedy}")


async def _submit_without_relay(scene: Scene) -> None:
    """The replica is in Suzhou, so it may not have the payload of a task bound to the EU."""
    try:
        await scene.submit("eu-only")
    except IntertieError as problem:
        refused = problem.reason is Reason.RESIDENCY_VIOLATION
        scene.tell.check(refused, f"refused before the upload: {problem.message}")
    else:
        scene.tell.check(holds=False, text="its payload is not sent to Suzhou")


async def _read_from_suzhou(scene: Scene, name: str) -> None:
    """Whoever runs the demo reads on the campus: what is bound to the EU does not come here."""
    try:
        printed = b"".join([chunk async for chunk in scene.client.logs(name)])
    except IntertieError as problem:
        refused = problem.reason is Reason.RESIDENCY_VIOLATION
        scene.tell.check(refused, f"its log is not read from Suzhou: {problem.message}")
    else:
        scene.tell.check(holds=False, text=f"its log stays in the EU, not {len(printed)} bytes")
