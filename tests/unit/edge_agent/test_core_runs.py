"""How the agent's core starts, stops, ends and reconciles runs."""

from typing import Any

import pytest

from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    LimitUploads,
    ProcessEnd,
    ProcessUpdated,
    PurgeRun,
    SavedCheckpoint,
    SnapshotTaken,
    Stage,
    Staged,
    StagingFailed,
    StartProcess,
    StartRejected,
    StopProcess,
    StopTargetMissing,
    SupervisorDown,
)
from edge_agent.domain.run import REPORTED_STATE, TRANSITIONS
from intertie.base.values import changed
from intertie.model.spec import FileRef
from intertie.model.states import RUN_TRANSITIONS, Outcome, RunState
from intertie.model.task import OutputTree
from serverlib.model.agent_session import (
    AckRun,
    AgentRunUpdate,
    CheckpointOffer,
    StartRun,
    UsageSample,
)
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Tick
from tests.support.edge_agent import CoreHarness, key_of

FILE = OutputTree(sha256="ab" * 32, size=3)


def test_phase_transitions_map_to_valid_run_state_transitions() -> None:
    for before, followers in TRANSITIONS.items():
        for after in followers:
            a, b = REPORTED_STATE[before], REPORTED_STATE[after]
            assert a is b or b in RUN_TRANSITIONS[a], f"{before} -> {after}"


def test_run_without_files_is_stored_and_started_immediately(agent: CoreHarness) -> None:
    command = agent.start()
    launch = agent.effects[-1]
    assert launch == StartProcess(key_of(command), command, 0, None, "k1")
    assert agent.rows["command", str(key_of(command))] == command
    assert [u.state for u in agent.updates(command)] == [RunState.STARTING]


def test_duplicate_start_command_starts_one_process(agent: CoreHarness) -> None:
    command = agent.start()
    agent.start()
    assert agent.effects == [StartProcess(key_of(command), command, 0, None, "k1")]
    assert len([u for u in agent.updates(command) if u.state is RunState.STARTING]) == 2


def test_files_are_staged_before_start(agent: CoreHarness) -> None:
    command = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    assert agent.effects == [Stage(key_of(command), command, 0)]
    agent.handle(Staged(key=key_of(command), resumed_step=9))
    assert isinstance(agent.effects[-1], StartProcess)
    process = agent.report_running(command)
    agent.report_exit(process)
    assert agent.end(command).resumed_step == 9


def test_failed_staging_ends_run_with_final_sample(agent: CoreHarness) -> None:
    command = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    agent.handle(StagingFailed(key=key_of(command), message="no such blob"))
    assert agent.end(command).evidence == {Evidence.STAGING: "no such blob"}
    assert [(s.boot_ms, s.final) for s in agent.samples(command)] == [(0, True)]


def test_stop_during_staging_cancels_it_and_ends_run(agent: CoreHarness) -> None:
    command = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    assert CancelStaging(key_of(command)) in agent.stop(command)
    assert agent.end(command).evidence == {Evidence.STOPPED: "asked"}
    assert agent.handle(Staged(key=key_of(command), resumed_step=0)) == []


def test_stop_during_collection_limits_the_uploads(agent: CoreHarness) -> None:
    command = agent.start(outputs=("model",))
    agent.report_exit(agent.report_running(command))
    assert LimitUploads(key_of(command)) in agent.stop(command)


def test_stop_of_started_run_is_sent_to_driver(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    stop = next(e for e in agent.stop(command, notice_ms=700) if isinstance(e, StopProcess))
    assert (stop.n, stop.notice_ms, stop.reason) == (1, 700, "asked")
    assert agent.updates(command)[-1].state is RunState.STOPPING


def test_stop_ends_run_whose_start_is_rejected(agent: CoreHarness) -> None:
    command = agent.start()
    agent.stop(command)
    agent.handle(StartRejected(key=key_of(command), retry=True))
    assert agent.end(command).evidence == {Evidence.STOPPED: "asked"}


def test_stop_without_process_ends_run(agent: CoreHarness) -> None:
    command = agent.start()
    agent.stop(command)
    agent.handle(StopTargetMissing(key_of(command)))
    assert agent.end(command).evidence == {Evidence.STOPPED: "asked"}


def test_second_stop_shortens_notice(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.stop(command, notice_ms=9_000)
    stops = [e for e in agent.stop(command, Outcome.SUPERSEDED, 0) if isinstance(e, StopProcess)]
    assert [stop.notice_ms for stop in stops] == [0]


def test_only_temporary_start_rejection_is_retried(agent: CoreHarness) -> None:
    command = agent.start()
    agent.handle(StartRejected(key=key_of(command), retry=True))
    assert any(isinstance(e, StartProcess) for e in agent.tick(1.1))
    agent.handle(
        StartRejected(key=key_of(command), retry=False, evidence={Evidence.ERRNO: "E2BIG"})
    )
    assert agent.end(command).evidence == {Evidence.ERRNO: "E2BIG"}


def test_older_token_is_rejected_while_newer_run_exists(agent: CoreHarness) -> None:
    agent.start(sub=3)
    old = agent.start(sub=2)
    assert Evidence.SUPERSEDED in agent.end(old).evidence
    assert len([e for e in agent.effects if isinstance(e, StartProcess)]) == 1


def test_newer_token_stops_older_run(agent: CoreHarness) -> None:
    old = agent.start(sub=1)
    process = agent.report_running(old)
    new = agent.start(sub=2)
    stop = next(e for e in agent.effects if isinstance(e, StopProcess))
    assert (stop.key, stop.notice_ms) == (key_of(old), 0)
    agent.report_exit(process, exit_code=None, signal=9, evidence={Evidence.SUPERSEDED: "1"})
    assert Evidence.SUPERSEDED in agent.end(old).evidence
    assert any(isinstance(e, StartProcess) and e.key == key_of(new) for e in agent.effects)


def test_residency_violation_is_rejected_with_rule(agent: CoreHarness) -> None:
    command = agent.start(not_within=("DE/DE-HE",))
    end = agent.end(command)
    assert end.outcome is Outcome.REJECTED
    assert "DE/DE-HE" in end.evidence[Evidence.RESIDENCY]
    assert agent.effects == []


def test_node_without_site_uses_region_jurisdiction() -> None:
    agent = CoreHarness(site="").ready()
    assert agent.end(agent.start(within=("FR",))).outcome is Outcome.REJECTED


def test_full_node_rejects_runs_until_slot_is_released() -> None:
    agent = CoreHarness(slots=1).ready()
    first = agent.start()
    other = agent.start(task=first.task[:-1] + "4", sub=9)
    assert agent.end(other).evidence.keys() == {Evidence.NO_SLOT}
    agent.report_exit(agent.report_running(first))
    agent.ack_all(first)
    third = agent.start(task=first.task[:-1] + "5", sub=8)
    assert any(isinstance(e, StartProcess) and e.key == key_of(third) for e in agent.effects)


def test_end_is_reported_after_collection_and_purged_after_ack(agent: CoreHarness) -> None:
    command = agent.start(outputs=("out.txt",))
    process = agent.report_running(command)
    agent.clock.advance(2.5)
    agent.report_exit(process, log_bytes=10)
    assert [type(effect) for effect in agent.effects[-1:]] == [Collect]
    assert all(u.state is not RunState.ENDED for u in agent.updates(command))
    agent.handle(Collected(key=key_of(command), outputs=(FILE,)))
    end = agent.end(command)
    assert (end.boot_ms, end.outputs, dict(end.evidence)) == (2_500, (FILE,), {})
    agent.ack_all(command)
    assert agent.effects[-1] == PurgeRun(key_of(command), 1)
    assert agent.rows == {}


def test_missing_output_fails_successful_run(agent: CoreHarness) -> None:
    command = agent.start(outputs=("out.txt",))
    agent.report_exit(agent.report_running(command))
    agent.handle(Collected(key=key_of(command), output_error="not written"))
    assert agent.end(command).evidence == {Evidence.OUTPUT: "not written"}


@pytest.mark.parametrize(("code", "evidence"), [(3, {Evidence.TAIL: "ab12"}), (0, {})])
def test_log_tail_digest_is_reported_only_for_failures(
    agent: CoreHarness, code: int, evidence: dict[Evidence, str]
) -> None:
    command = agent.start(outputs=("out.txt",))
    agent.report_exit(agent.report_running(command), exit_code=code)
    agent.handle(Collected(key=key_of(command), tail="ab12"))
    assert agent.end(command).evidence == evidence


def test_run_without_files_or_logs_skips_collection(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_exit(agent.report_running(command))
    assert agent.end(command).exit_code == 0
    assert not any(isinstance(e, Collect) for e in agent.effects)


def test_final_checkpoint_is_offered_before_end(agent: CoreHarness) -> None:
    command = agent.start(checkpoint_interval_ms=60_000)
    process = agent.report_running(command)
    agent.clock.advance(10)
    written_ns = agent.clock.now().boot_ns - 1_000_000_000
    agent.report_exit(process, exit_code=143, evidence={Evidence.STOPPED: "1"}, has_outputs=True)
    collect = agent.effects[-1]
    assert isinstance(collect, Collect)
    assert collect.snapshot.above_step == 0
    saved = SavedCheckpoint(step=7, manifest="cd" * 32, size=5, written_ns=written_ns)
    agent.handle(Collected(key=key_of(command), saved=saved))
    offer, update = agent.sent[-2:]
    assert isinstance(offer, CheckpointOffer)
    assert offer.written_boot_ms == 9_000
    assert isinstance(update, AgentRunUpdate)
    assert update.state is RunState.ENDED


def test_final_checkpoint_does_not_wait_for_the_outputs(agent: CoreHarness) -> None:
    command = agent.start(checkpoint_interval_ms=60_000)
    agent.report_exit(agent.report_running(command), has_outputs=True)
    saved = SavedCheckpoint(step=1, manifest="cd" * 32, size=5, written_ns=0)
    agent.handle(SnapshotTaken(key=key_of(command), saved=changed(saved, size=4)))  # too late
    agent.handle(SnapshotTaken(key=key_of(command), saved=saved, is_final=True))
    offers = [each for each in agent.sent if isinstance(each, CheckpointOffer)]
    assert [(offer.size, offer.final) for offer in offers] == [(5, True)]


def test_successful_run_gets_final_snapshot(agent: CoreHarness) -> None:
    command = agent.start(checkpoint_interval_ms=60_000)
    agent.report_exit(agent.report_running(command), has_outputs=True)
    assert any(isinstance(e, Collect) for e in agent.effects)


def test_stop_of_unknown_run_reports_it_lost(
    agent: CoreHarness,
) -> None:
    command = agent.command()
    agent.stop(command)
    assert Evidence.LOST in agent.end(command).evidence
    assert isinstance(agent.sent[-2], UsageSample)
    assert agent.rows == {}


def test_start_that_arrives_after_its_stop_is_rejected(agent: CoreHarness) -> None:
    """Seed 2352: the run started on resources that the region had given to another run."""
    command = agent.command()
    agent.stop(command)
    agent.receive(command)
    assert Evidence.LOST in agent.end(command).evidence
    assert agent.rows == {}


def test_early_ack_does_not_purge_run(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.receive(AckRun(task=command.task, token=command.token))
    assert agent.rows
    assert not any(isinstance(e, PurgeRun) for e in agent.effects)


def test_unkillable_run_is_reported_while_stopping(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.stop(command)
    agent.handle(ProcessUpdated(agent.process(command, running=True, unkillable=True)))
    assert agent.updates(command)[-1].evidence == {Evidence.UNKILLABLE: "1"}


def test_reboot_clears_unkillable_evidence(agent: CoreHarness) -> None:
    command = agent.start()
    process = agent.report_running(command)
    agent.clock.reboot()
    agent.restart()
    agent.connect_supervisor(process)
    agent.report_exit(
        process, exit_code=None, lost=True, evidence={Evidence.LOST: "1", Evidence.UNKILLABLE: "1"}
    )
    end = agent.core.store.runs[process.key].end
    assert end is not None
    assert end.evidence == {Evidence.LOST: "1"}


def test_reboot_frees_an_unkillable_run_whose_start_was_never_reported(agent: CoreHarness) -> None:
    process = agent.process(agent.start())
    evidence = {Evidence.LOST: "1", Evidence.UNKILLABLE: "1"}
    agent.report_exit(process, exit_code=None, lost=True, evidence=evidence)
    before = agent.core.store.runs[process.key].end
    assert before is not None
    assert before.evidence == evidence
    agent.clock.reboot()
    agent.restart()
    after = agent.core.store.runs[process.key].end
    assert after is not None
    assert after.evidence == {Evidence.LOST: "1"}


def test_unkillable_run_is_reported_once_per_session(agent: CoreHarness) -> None:
    """A region that has fenced the run replies to each update with a stop command."""
    command = agent.start()
    agent.report_running(command)
    observed = ProcessUpdated(agent.process(command, running=True, unkillable=True))
    agent.stop(command)
    agent.handle(observed)
    count = len(agent.updates(command))
    agent.stop(command)
    agent.handle(observed)
    assert len(agent.updates(command)) == count


def test_stop_during_collection_is_answered_by_final_update(agent: CoreHarness) -> None:
    command = agent.start(outputs=("out.txt",))
    agent.report_exit(agent.report_running(command))
    count = len(agent.updates(command))
    agent.stop(command)
    assert len(agent.updates(command)) == count
    agent.handle(Collected(key=key_of(command), outputs=(FILE,)))
    assert agent.updates(command)[-1].state is RunState.ENDED


# --- reconciliation with the supervisor ---------------------------------------------------------


def test_start_waits_for_supervisor(offline_agent: CoreHarness) -> None:
    offline_agent.attach()
    command = offline_agent.start()
    assert offline_agent.effects == []
    offline_agent.connect_supervisor()
    assert offline_agent.effects == [StartProcess(key_of(command), command, 0, None, "k1")]


def test_restarted_agent_adopts_running_process(agent: CoreHarness) -> None:
    command = agent.start()
    process = agent.report_running(command)
    agent.restart()
    agent.effects.clear()
    agent.connect_supervisor(process)
    agent.attach()
    assert agent.effects == []
    assert agent.updates(command)[-1].state is RunState.RUNNING
    agent.report_exit(process)
    assert agent.end(command).exit_code == 0


def test_restarted_agent_repeats_stop(agent: CoreHarness) -> None:
    command = agent.start()
    process = agent.report_running(command)
    agent.stop(command)
    agent.restart()
    agent.effects.clear()
    agent.connect_supervisor(process)
    assert [type(e) for e in agent.effects] == [StopProcess]


def test_restarted_agent_repeats_staging_and_collection(agent: CoreHarness) -> None:
    staging = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    collecting = agent.start(task=staging.task[:-1] + "4", sub=2, outputs=("a",))
    agent.report_exit(agent.report_running(collecting))
    agent.restart()
    agent.effects.clear()
    agent.connect_supervisor()
    assert {type(e) for e in agent.effects} == {Stage, Collect}


def test_run_missing_from_new_supervisor_is_lost(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.clock.advance(3)
    agent.handle(SupervisorDown())
    agent.clock.advance(10)
    agent.connect_supervisor(incarnation="k2")
    agent.handle(Collected(key=key_of(command)))
    end = agent.end(command)
    assert Evidence.LOST in end.evidence
    assert end.boot_ms == 3_000


def test_lost_run_is_metered_until_supervisor_disconnected(agent: CoreHarness) -> None:
    command = agent.start()
    process = agent.report_running(command)
    agent.clock.advance(5)
    agent.handle(SupervisorDown())
    agent.clock.advance(60)
    lost = ProcessEnd(at_ns=agent.clock.now().boot_ns, evidence={Evidence.LOST: "1"}, lost=True)
    agent.connect_supervisor(agent.process(command, started_ns=process.started_ns, end=lost))
    agent.handle(Collected(key=key_of(command)))
    assert agent.end(command).boot_ms == 5_000


def test_run_lost_in_reboot_is_metered_by_its_samples(agent: CoreHarness) -> None:
    command = agent.start()
    process = agent.report_running(command)
    agent.clock.reboot(30)
    agent.restart()
    lost = ProcessEnd(at_ns=agent.clock.now().boot_ns, evidence={Evidence.LOST: "1"}, lost=True)
    agent.connect_supervisor(agent.process(command, started_ns=process.started_ns, end=lost))
    agent.attach()
    agent.handle(Collected(key=key_of(command)))
    end = agent.end(command)
    assert end.boot_ms == 0
    assert Evidence.LOST in end.evidence


def test_orphan_found_after_hello_is_stopped_and_purged(agent: CoreHarness) -> None:
    command = agent.command()
    process = agent.process(command, running=True)
    agent.connect_supervisor(process)
    assert [type(effect) for effect in agent.effects] == [StopProcess]
    agent.report_exit(process)
    assert agent.effects[-1] == PurgeRun(key_of(command), 1)


@pytest.mark.parametrize("times", [1, 3])
def test_duplicate_process_end_is_ignored(agent: CoreHarness, times: int) -> None:
    command = agent.start()
    process = agent.report_running(command)
    for _ in range(times):
        agent.report_exit(process)
    assert len([u for u in agent.updates(command) if u.state is RunState.ENDED]) == 1


def test_unacknowledged_end_is_resent_with_samples(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_exit(agent.report_running(command))
    again = agent.tick(3.1)
    assert [type(m).__name__ for m in again] == ["UsageSample", "AgentRunUpdate"]
    agent.ack_all(command)
    assert agent.core.deadline is None or not any(
        isinstance(m, UsageSample) for m in agent.tick(10)
    )


def test_idle_tick_has_no_effects(agent: CoreHarness) -> None:
    assert agent.handle(Tick()) == []


def _with_orphan(offline_agent: CoreHarness, **end: Any) -> tuple[CoreHarness, StartRun]:
    """Connect a supervisor that has a run which is missing from the journal."""
    agent, command = offline_agent, offline_agent.command()
    process = agent.process(command, running=not end, slot=3)
    agent.clock.advance(5)
    if end:
        process = changed(process, end=ProcessEnd(at_ns=agent.clock.now().boot_ns, **end))
    assert agent.connect_supervisor(process) == [], "the orphan is neither stopped nor purged"
    (listed,) = agent.core.orphans.inventory
    assert (listed.task, listed.token, listed.needs_start_command) == (
        command.task,
        command.token,
        True,
    )
    agent.attach()
    return agent, command


def test_orphan_is_adopted_on_start_command(
    offline_agent: CoreHarness,
) -> None:
    agent, command = _with_orphan(offline_agent)
    effects = agent.receive(command)
    assert not any(isinstance(effect, StartProcess | Stage | StopProcess) for effect in effects)
    assert agent.updates(command)[-1].state is RunState.RUNNING
    assert agent.core.store.runs[key_of(command)].slot == 3
    assert agent.core.orphans.inventory == ()


def test_adopted_orphan_keeps_its_sample_intervals(offline_agent: CoreHarness) -> None:
    agent, command = _with_orphan(offline_agent, exit_code=0)
    # slightly different from the supervisor's start time
    started_ms = agent.clock.now().utc_ms - 5_007
    agent.receive(changed(command, started_ms=started_ms))
    assert agent.samples(command)[0].start_ms == started_ms


def test_ended_orphan_is_reported_with_exit_code_and_usage(offline_agent: CoreHarness) -> None:
    agent, command = _with_orphan(offline_agent, exit_code=7, cpu_ms=90, log_bytes=9)
    (collect,) = (each for each in agent.receive(command) if isinstance(each, Collect))
    assert collect.slot == 3
    agent.handle(Collected(key=collect.key))
    assert agent.end(command).exit_code == 7
    assert sum(sample.boot_ms for sample in agent.samples(command)) == 5_000
    assert sum(sample.cpu_used_ms for sample in agent.samples(command)) == 90


def test_superseded_orphan_is_stopped_and_reported(
    offline_agent: CoreHarness,
) -> None:
    agent, command = _with_orphan(offline_agent)
    for _ in range(2):
        (stop,) = agent.stop(command, outcome=Outcome.SUPERSEDED)
        assert isinstance(stop, StopProcess)
    agent.report_exit(agent.process(command), exit_code=None, signal=9)
    assert agent.end(command).state is RunState.ENDED
    assert agent.core.orphans.inventory == ()
