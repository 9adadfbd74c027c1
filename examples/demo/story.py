"""The story of the demo, chapter by chapter. Every figure is read from the system.

Waits overlap where a reader loses nothing by it: while the lease of a lost region runs on, another
one joins and tasks go there.
"""

from pathlib import Path

from examples.demo.chapters import bill, choices, failures, joining, owner, places, room, work
from examples.demo.examples import load_examples
from examples.demo.scene import Scene
from examples.demo.telling import Telling
from intertie.devcluster.cluster import Cluster
from intertie.sdk.client import Client


async def tell_the_story(cluster: Cluster, directory: Path, tell: Telling) -> None:
    """All chapters over a federation that runs already, with the west still away.

    Raises:
        IntertieError: a claim does not hold, or a wait has found its end.
    """
    examples = load_examples(directory)
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        scene = Scene(cluster, client, directory, examples, tell)
        await places.show_regions(scene)
        await places.law(scene)
        await room.spill(scene)
        await work.submit(scene)
        await failures.lose_the_node(scene)
        await failures.lose_the_servers(scene)
        await work.states(scene)
        lost = await failures.lose_the_region(scene)
        await joining.join(scene)
        await choices.cost(scene)
        await owner.reclaim(scene)
        await choices.distance(scene)
        await choices.policy(scene)
        await failures.region_was_lost(scene, lost)
        await work.results(scene)
        _show_changes(scene)
    await bill.prove_the_bill(cluster, scene.tasks, tell)


def _show_changes(scene: Scene) -> None:
    """What changed decisions: each was claimed where it was told."""
    scene.tell.heading("Decisions that changed, and by what")
    rows = [(c.changed, c.task, c.before, c.after) for c in scene.changes]
    scene.tell.table(("CHANGED", "TASK", "BEFORE", "AFTER"), rows)
    differ = all(change.before != change.after for change in scene.changes)
    scene.tell.check(differ, f"{len(rows)} inputs, and each has changed a decision")
