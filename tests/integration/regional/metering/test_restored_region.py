"""A region that is restored from a backup, whose nodes reconnect before the federation does."""

import shutil
from collections.abc import Sequence
from dataclasses import replace

from intertie.base.clock import SystemClock
from intertie.billing.metering.audit.auditor import Auditor
from intertie.billing.metering.records import parse_record
from intertie.errors import Reason, error
from intertie.model.spec import Resources, RunSpec, TaskSpec
from regional.app import Application
from regional.domain.core import RegionCore
from regional.domain.events import ConfirmRegionRestore
from serverlib.config import BackupSection
from serverlib.store.backup.restore import restore
from serverlib.store.backup.save import save
from serverlib.store.backup.source import find_source
from tests.support.fakes.agent import FakeAgent
from tests.support.regional_harness import RegionHarness, commit_loop_of
from tests.support.waiting import consistently, eventually

WHOLE_NODE = TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=4_000))


def _ends(harness: RegionHarness) -> Sequence[str]:
    """Return the tasks with a cosigned run_end. Only those can be recovered from the mirror."""
    cosigned = harness.witness.size(harness.origin)
    records = map(parse_record, harness.witness.mirror.get(harness.origin, [])[:cosigned])
    return [str(record["task"]) for record in records if record["kind"] == "run_end"]


async def _run_to_its_end(agent: FakeAgent, harness: RegionHarness, task: str) -> None:
    await eventually(lambda: any(t == task for t, _ in agent.runs), what="the start")
    agent.end(task)
    id_ = task.rpartition("/")[2]
    await eventually(lambda: id_ in _ends(harness), what="its end in the mirror")


async def test_restored_region_does_not_run_or_end_a_task_twice(harness: RegionHarness) -> None:
    application = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    first = harness.federation.assign("eu", WHOLE_NODE).task
    await eventually(lambda: agent.runs, what="the first run")
    second = harness.federation.assign("eu", WHOLE_NODE).task
    await eventually(lambda: harness.federation.ack(second), what="the second run waits")
    backup = harness.path / "region.tar"
    source = replace(find_source(application.config), options=BackupSection(allow_unencrypted=True))
    save(source, str(backup), SystemClock().now().utc_ms)
    await _run_to_its_end(agent, harness, first)
    await _run_to_its_end(agent, harness, second)
    await application.stop()

    away = error(Reason.UNREACHABLE, "The federation is away.")
    harness.federation.session_error, harness.witness.is_unavailable = away, True
    shutil.rmtree(harness.state)
    restore(str(backup), harness.path / "restored")
    (harness.path / "restored" / "state").rename(harness.state)
    application = await harness.start()
    await eventually(lambda: agent.is_attached, what="the node is back")
    await consistently(lambda: not agent.runs, 1.0)
    assert _core(application).restore.markers

    harness.federation.session_error, harness.witness.is_unavailable = None, False
    await eventually(lambda: not _core(application).restore.markers, what="the comparison")
    pause = _core(application).restore.pause
    await commit_loop_of(application).call(
        lambda id_: ConfirmRegionRestore(correlation_id=id_, pause=pause)
    )
    third = harness.federation.assign("eu", WHOLE_NODE).task
    await _run_to_its_end(agent, harness, third)
    assert sorted(_ends(harness)) == sorted(t.rpartition("/")[2] for t in (first, second, third))
    auditor = Auditor("eu")
    for seq, leaf in enumerate(harness.witness.mirror[harness.origin]):
        auditor.feed(seq, leaf)
    assert auditor.finish().listed == []


def _core(application: Application) -> RegionCore:
    core = commit_loop_of(application).runtime.core
    assert isinstance(core, RegionCore)
    return core
