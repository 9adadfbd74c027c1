"""Stored runs can be read back, also when a row has unknown fields."""

import json

from intertie.base.codec import decoder, encode
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from intertie.model.token import Epoch
from regional.domain.runs.run import RegionRank
from serverlib.metering.record_ids import parse_rid
from serverlib.model.agent_session import StartRun
from tests.support.regional import (
    Region,
    move_spec,
    sent,
)


def test_run_round_trips_at_every_stage(connected: Region, spec: TaskSpec) -> None:
    decode = decoder(RegionRank)
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    stages = [connected.run(task)]
    connected.report_running("n1", start)
    connected.checkpoint("n1", start, step=3)
    stages.append(connected.run(task))
    connected.sample("n1", start, 1, final=True)
    connected.report_ended("n1", start, exit_code=1)
    stages.append(connected.run(task))
    for run in stages:
        assert decode(encode(run)) == run
    assert stages[-1].result.outcome is Outcome.FAILED


def test_fields_of_a_newer_version_are_ignored(connected: Region, spec: TaskSpec) -> None:
    task, _ = connected.assign(spec)
    body = json.loads(encode(connected.run(task)))
    body["of_a_later_version"] = 1
    assert "restore" not in body, "default values are omitted"
    assert decoder(RegionRank)(json.dumps(body).encode()) == connected.run(task)


def test_runs_of_one_task_are_listed_in_the_order_of_their_epochs(connected: Region) -> None:
    task, out = connected.assign(TaskSpec(run=move_spec().run))
    first = connected.run(task)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=1)
    connected.assign(move_spec(), task, epoch=Epoch(1, 2))
    assert first.ord < connected.run(task).ord


def test_pending_usage_is_stored_under_its_record_id(connected: Region, spec: TaskSpec) -> None:
    _, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, final=True)
    connected.report_ended("n1", start)
    rids = [key for kind, key in connected.rows if kind == "pending"]
    assert {parse_rid(rid).kind for rid in rids} == {"usage", "placement", "run_end"}
