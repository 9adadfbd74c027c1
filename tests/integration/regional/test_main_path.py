"""The main path through a region, from an assignment to cosigned usage records."""

import json
from typing import Any

from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import Note
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from tests.support.regional_harness import RegionHarness, publisher_of
from tests.support.waiting import eventually


def _records(harness: RegionHarness) -> list[dict[str, Any]]:
    entries = harness.witness.mirror.get(harness.origin, [])
    return [json.loads(entry) for entry in entries[: harness.witness.size(harness.origin)]]


async def test_assignment_ends_with_complete_cosigned_usage(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    assert (await harness.ack(task)).accepted
    await eventually(
        lambda: (
            task in harness.federation.updates
            and harness.federation.updates[task].state is RunState.RUNNING
        ),
        what="RUNNING",
    )
    agent.end(task, exit_code=0)
    await eventually(
        lambda: harness.federation.updates[task].outcome is Outcome.SUCCEEDED, what="end"
    )
    await eventually(lambda: not agent.runs, what="the agent may forget the run")
    await eventually(lambda: any(r["kind"] == "run_end" for r in _records(harness)), what="a leaf")
    records = _records(harness)
    assert [r["seq"] for r in records] == list(range(len(records)))
    (end,) = [r for r in records if r["kind"] == "run_end"]
    assert end["complete"] is True
    assert {r["kind"] for r in records} == {"usage", "placement", "run_end"}
    assert all(r["grant_sha256"] for r in records)
    await eventually(
        lambda: publisher_of(application).cosigned_size == len(records), what="cosigned"
    )
    head = LogCheckpoint.parse(Note.parse(harness.witness.states[harness.origin].signed).text)
    assert head.size == len(records)
