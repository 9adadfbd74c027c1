"""Steps: list the regions, and show that residency limits where a task runs and is read."""

from examples.demo.context import CORE, EDGE, EUROPE, Demo
from examples.demo.verdicts import failed_checks, show_plan
from intertie.errors import IntertieError, Reason
from intertie.model.spec import Resources
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from intertie.sdk.resources import Region
from intertie.values import changed

NODES = 2
HUGE_MEMORY = 1 << 40


async def show_regions(demo: Demo) -> None:
    """Wait until every region has reported its nodes, then list the regions."""
    present = demo.cluster.description.present

    async def poll() -> list[Region]:
        return [region async for region in demo.client.list_regions()]

    def have_nodes(regions: list[Region]) -> bool:
        return sum(_nodes(region) == NODES for region in regions) == len(present)

    regions = await demo.until(poll, have_nodes, "every region to report its nodes")
    demo.reporter.table(
        ("REGION", "JURISDICTION", "NODES", "PLACE"),
        [(r.id, r.jurisdiction, _nodes(r), present[r.id].place) for r in regions],
    )


def _nodes(region: Region) -> int:
    return sum(node_class.nodes for node_class in region.summary.classes) if region.summary else 0


async def show_residency(demo: Demo) -> None:
    """Plan and run tasks restricted to the EU and to China, and try to read a restricted log."""
    reporter = demo.reporter
    reporter.heading("Residency: where a task may run, and where its logs may be read")
    await _plan(demo)
    west = await demo.submit("eu-only")
    east = await demo.submit("cn-only")
    task = await demo.ended(west)
    reporter.check(
        (task.state, task.region) == (TaskState.SUCCEEDED, EUROPE),
        f"eu-only ended as {task.state} in {task.region}",
    )
    stored_at = task.spec.payload.regions if task.spec and task.spec.payload else ()
    reporter.check(stored_at == (EUROPE,), f"its code went to {EUROPE}, not to the federation")
    await _read_from_frankfurt(demo, west)
    await _read_from_suzhou(demo, west)
    task = await demo.ended(east)
    reporter.check(
        task.state is TaskState.SUCCEEDED and task.region in (EDGE, CORE),
        f"cn-only ended as {task.state} in {task.region}",
    )


async def _plan(demo: Demo) -> None:
    reporter = demo.reporter
    reporter.command(f"intertie plan {demo.file('eu-only')}")
    plan = await demo.until_plan("eu-only", lambda plan: plan.chosen, "a region in the EU")
    show_plan(reporter, plan)
    reporter.check(
        plan.chosen == EUROPE,
        f"the task is restricted to the EU, and the plan chooses {plan.chosen}",
    )
    others = [verdict for verdict in plan.verdicts if verdict.region != EUROPE]
    only_residency = others and all(failed_checks(verdict) == ["residency"] for verdict in others)
    reporter.check(only_residency, "the other regions fail only the residency check")
    file = demo.file("eu-only")
    big = changed(demo.spec("eu-only"), resources=Resources(memory=HUGE_MEMORY))
    refused = await demo.client.plan_task(big, base=file.parent)
    reporter.check(not refused.chosen, f"with 1 TiB of memory: {refused.remedy}")


async def _read_from_frankfurt(demo: Demo, name: str) -> None:
    """Check that a user in Frankfurt reads the log from the region's gateway."""
    demo.reporter.command(f"intertie --context {EUROPE} task logs eu-only")
    async with Client.from_context(EUROPE, config=demo.cluster.layout.context_file) as client:
        printed = b"".join([chunk async for chunk in client.logs(name)])
    demo.reporter.check(printed, f"a user in Frankfurt read {len(printed)} bytes from the gateway")


async def _read_from_suzhou(demo: Demo, name: str) -> None:
    """Check that the demo's user, who is in Suzhou, cannot read a log restricted to the EU."""
    try:
        printed = b"".join([chunk async for chunk in demo.client.logs(name)])
    except IntertieError as exc:
        refused = exc.reason is Reason.RESIDENCY_VIOLATION
        demo.reporter.check(refused, f"the log cannot be read from Suzhou: {exc.message}")
    else:
        demo.reporter.check(
            condition=False, text=f"the log stays in the EU (but {len(printed)} bytes were read)"
        )
