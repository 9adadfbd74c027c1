"""The order of the demo's steps. Every printed figure comes from the running system.

Some steps overlap to save time: while the lease of the killed region expires, another region joins
and runs tasks.
"""

from pathlib import Path

from examples.demo.context import Demo
from examples.demo.examples import load_examples
from examples.demo.reporter import Reporter
from examples.demo.steps import (
    bill,
    capacity,
    failures,
    joining,
    reclaim,
    residency,
    routing,
    tasks,
)
from intertie.devcluster.cluster import Cluster
from intertie.sdk.client import Client


async def run_steps(cluster: Cluster, directory: Path, reporter: Reporter) -> None:
    """Run all steps against a running cluster that the `WEST` region has not joined yet.

    Raises:
        IntertieError: A check failed or a wait timed out.
    """
    examples = load_examples(directory)
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        demo = Demo(cluster, client, directory, examples, reporter)
        await residency.show_regions(demo)
        await residency.show_residency(demo)
        await capacity.spill(demo)
        await tasks.submit(demo)
        await failures.kill_node(demo)
        await failures.kill_servers(demo)
        await tasks.states(demo)
        lost = await failures.kill_region(demo)
        await joining.join(demo)
        await routing.cost(demo)
        await reclaim.reclaim(demo)
        await routing.distance(demo)
        await routing.policy(demo)
        await failures.check_region_recovery(demo, lost)
        await tasks.results(demo)
        _show_changes(demo)
    await bill.verify_billing(cluster, demo.tasks, reporter)


def _show_changes(demo: Demo) -> None:
    """Summarize the routing decisions that changed during the demo."""
    demo.reporter.heading("Summary: inputs that changed a routing decision")
    rows = [(c.changed, c.task, c.before, c.after) for c in demo.changes]
    demo.reporter.table(("CHANGED", "TASK", "BEFORE", "AFTER"), rows)
    differ = all(change.before != change.after for change in demo.changes)
    demo.reporter.check(differ, f"each of the {len(rows)} inputs changed a decision")
