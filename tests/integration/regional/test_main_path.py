"""From an assignment to a cosigned record, over real links."""

import json
from typing import Any

from intertie.metering.log.checkpoint import Checkpoint
from intertie.metering.log.note import Note
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from tests.support.regional_harness import Place
from tests.support.waiting import eventually


def _records(place: Place) -> list[dict[str, Any]]:
    entries = place.witness.mirror.get(place.origin, [])
    return [json.loads(entry) for entry in entries[: place.witness.size(place.origin)]]


async def test_an_assignment_runs_to_its_end_with_cosigned_complete_usage(
    place: Place, spec: TaskSpec
) -> None:
    application = await place.start()
    agent = await place.agent()
    await place.attached()
    task = place.federation.assign("eu", spec).task
    await eventually(lambda: place.federation.ack(task), what="the ack")
    assert place.federation.ack(task).accepted
    await eventually(
        lambda: task in place.federation.updates
        and place.federation.updates[task].state is RunState.RUNNING,
        what="RUNNING",
    )
    agent.end(task, exit_code=0)
    await eventually(
        lambda: place.federation.updates[task].outcome is Outcome.SUCCEEDED, what="end"
    )
    await eventually(lambda: not agent.runs, what="the agent may forget the run")
    await eventually(lambda: any(r["kind"] == "run_end" for r in _records(place)), what="a leaf")
    records = _records(place)
    assert [r["seq"] for r in records] == list(range(len(records)))
    (end,) = [r for r in records if r["kind"] == "run_end"]
    assert end["complete"] is True
    assert {r["kind"] for r in records} == {"usage", "placement", "run_end"}
    assert all(r["grant_sha256"] for r in records)
    await eventually(lambda: application.publisher.cosigned_size == len(records), what="cosigned")
    head = Checkpoint.parse(Note.parse(place.witness.states[place.origin].signed).text)
    assert head.size == len(records)
