"""A region restored from a backup, with its nodes there before the federation."""

import shutil
from collections.abc import Sequence
from typing import Any

from intertie.clock import SystemClock
from intertie.errors import Reason, error
from intertie.metering.audit.auditor import Auditor
from intertie.metering.records import parse_record
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.store.backup.restore import restore
from intertie.store.backup.save import save
from regional.app import Application
from regional.domain.core import RegionCore
from tests.support.regional_harness import Place
from tests.support.waiting import consistently, eventually

WHOLE_NODE = TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=4_000))


def _ends(place: Place) -> Sequence[str]:
    """The tasks whose run_end is cosigned: no other comes back from the mirror."""
    cosigned = place.witness.size(place.origin)
    records = map(parse_record, place.witness.mirror.get(place.origin, [])[:cosigned])
    return [str(record["task"]) for record in records if record["kind"] == "run_end"]


async def _run_to_its_end(agent: Any, place: Place, task: str) -> None:
    await eventually(lambda: any(t == task for t, _ in agent.runs), what="the start")
    agent.end(task)
    id_ = task.rpartition("/")[2]
    await eventually(lambda: id_ in _ends(place), what="its end in the mirror")


async def test_a_region_restored_before_the_federation_is_back_runs_and_ends_nothing_twice(
    place: Place,
) -> None:
    application = await place.start()
    agent = await place.agent()
    await place.attached()
    first = place.federation.assign("eu", WHOLE_NODE).task
    await eventually(lambda: agent.runs, what="the first run")
    second = place.federation.assign("eu", WHOLE_NODE).task
    await eventually(lambda: place.federation.ack(second), what="the second run waits")
    backup = place.path / "region.tar"
    save(place.state, backup, software="1", now=SystemClock().now())
    await _run_to_its_end(agent, place, first)
    await _run_to_its_end(agent, place, second)
    await application.stop()

    away = error(Reason.UNREACHABLE, "The federation is away.")
    place.federation.session_error, place.witness.is_unavailable = away, True
    shutil.rmtree(place.state)
    restore(backup, place.state)
    application = await place.start()
    await eventually(lambda: agent.is_attached, what="the node is back")
    await consistently(lambda: not agent.runs, 1.0)
    assert _core(application).restore.in_progress

    place.federation.session_error, place.witness.is_unavailable = None, False
    await eventually(lambda: not _core(application).restore.in_progress, what="the comparison")
    third = place.federation.assign("eu", WHOLE_NODE).task
    await _run_to_its_end(agent, place, third)
    assert sorted(_ends(place)) == sorted(t.rpartition("/")[2] for t in (first, second, third))
    auditor = Auditor("eu")
    for seq, leaf in enumerate(place.witness.mirror[place.origin]):
        auditor.feed(seq, leaf)
    assert auditor.finish().listed == []


def _core(application: Application) -> RegionCore:
    core = application._commit_loop.runtime.core
    assert isinstance(core, RegionCore)
    return core
