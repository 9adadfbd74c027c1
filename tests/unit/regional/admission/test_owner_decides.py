"""A policy binds running guests, and no upload keeps a disk from the owner."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from intertie.base.values import changed
from intertie.formats.lending_file import lending_fields, load_lending
from intertie.model.lending import UNLIMITED, Hours, Lending, ProjectCap, Quantity
from intertie.model.names import project_of
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.states import Outcome, RunState
from regional.domain.events import CreateNative
from regional.domain.execution.lingering import UPLOAD_GRACE_MS
from serverlib.model.agent_session import AckRun, AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, gpus, sent
from tests.unit.regional.admission.test_lending import GIB, HOUR, NODE, guests, lend, reclaim, task

NOTICE_MS = 5_000
FULL = RunCondition(kind=ConditionKind.CHECKPOINT_FAILING, detail="The store is full")


@pytest.fixture
def pool(region: Region) -> Region:
    region.connect_federation(lease_ms=10_000_000)
    region.attach("n1", capability=changed(NODE, devices=gpus(4)))
    lend(region, notice=NOTICE_MS)
    return region


def cap(project: str, devices: int) -> ProjectCap:
    return ProjectCap(project=project, limit=changed(UNLIMITED, devices=devices))


def wait(pool: Region, ms: int) -> list[object]:
    out: list[object] = []
    for _ in range(ms // 1_000):
        pool.advance_ms(1_000)
        out += [*pool.heartbeat(), *pool.handle(Tick())]
    return out


def uploading_guest(pool: Region, *conditions: RunCondition) -> StartRun:
    (start,) = guests(pool, 1)
    pool.report_running("n1", start)
    pool.sample("n1", start, 1, final=True)
    update = AgentRunUpdate(
        task=start.task,
        token=start.token,
        state=RunState.STOPPING,
        evidence={Evidence.EXITED: "1"},
        conditions=conditions,
    )
    pool.from_node("n1", update)
    assert pool.run(start.task).holds_only_disk
    return start


def submit_native(pool: Region, disk: int) -> list[object]:
    spec = task()
    request = CreateNative(
        correlation_id=1,
        task="projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff",
        spec=changed(spec, resources=changed(spec.resources, disk=disk)),
        principal="op",
        request_id="n1",
        request_digest="d",
    )
    return pool.handle(request)


@pytest.mark.parametrize("devices", [0, 1, 3])
def test_a_lower_cap_stops_the_guests_above_it(pool: Region, devices: int) -> None:
    started = guests(pool, 3)
    out = lend(pool, notice=NOTICE_MS, caps=(cap(project_of(started[0].task), devices),))
    assert [stop.notice_ms for stop in sent(out, StopRun)] == [NOTICE_MS] * (3 - devices)


@pytest.mark.parametrize(
    "terms",
    [
        {"projects": ("another",)},
        {"kinds": ("training",)},
        {"models": ("Another GPU",)},
        {"network": "none"},
        {"longest_run": HOUR},
    ],
)
def test_a_guest_that_would_not_be_admitted_stops(pool: Region, terms: dict[str, Any]) -> None:
    (start,) = guests(pool, 1)
    pool.report_running("n1", start)
    assert not sent(lend(pool, caps=(cap("another", 0),)), StopRun)
    (stop,) = sent(lend(pool, notice=NOTICE_MS, **terms), StopRun)
    assert (stop.outcome, stop.notice_ms) == (Outcome.RECLAIMED, NOTICE_MS)


def test_the_owner_gets_the_disk_of_an_upload_after_the_notice(pool: Region) -> None:
    guest = uploading_guest(pool)
    out = submit_native(pool, NODE.disk) + wait(pool, NOTICE_MS + UPLOAD_GRACE_MS - 2_000)
    assert not sent(out, StartRun)
    out = wait(pool, 5_000)
    assert (len(sent(out, StartRun)), sent(out, AckRun)[0].task) == (1, guest.task)
    assert pool.run(guest.task).result.outcome is Outcome.PREEMPTED


def test_an_upload_goes_on_beside_an_owner_who_has_enough_disk(pool: Region) -> None:
    guest = uploading_guest(pool, FULL)
    assert len(sent(submit_native(pool, GIB), StartRun)) == 1
    assert not sent(wait(pool, 60_000), AckRun)
    assert pool.run(guest.task).is_live


@pytest.mark.parametrize(("devices", "is_ended"), [(4, True), (1, False)])
def test_a_reclaim_ends_the_refused_upload_of_a_finished_guest_that_it_would_have_stopped(
    pool: Region, devices: int, is_ended: bool
) -> None:
    uploading_guest(pool, FULL)
    reclaim(pool, devices, deadline_ms=20_000)
    assert bool(sent(wait(pool, 60_000), AckRun)) is is_ended


@pytest.mark.parametrize("is_blocked", [True, False])
def test_a_reclaimed_guest_keeps_only_an_upload_that_advances(
    pool: Region, is_blocked: bool
) -> None:
    (start,) = guests(pool, 1)
    pool.report_running("n1", start)
    reclaim(pool, 4, deadline_ms=20_000)
    pool.sample("n1", start, 1, final=True)
    update = AgentRunUpdate(
        task=start.task,
        token=start.token,
        state=RunState.STOPPING,
        evidence={Evidence.EXITED: "1"},
        conditions=(FULL,) if is_blocked else (),
    )
    pool.from_node("n1", update)
    wait(pool, 35_000)
    assert pool.run(start.task).result.outcome is (Outcome.RECLAIMED if is_blocked else None)


STRICT = Lending(
    share=750,
    floor=Quantity(devices=2),
    caps=(cap("chem", 4), cap("vision", 0)),
    hours=(Hours(days=(0, 1), start_minute=1200, end_minute=360),),
    longest_run=12 * HOUR,
    longest_home_run=0,
    default_run=HOUR,
    home_projects=("physics",),
    protect_guests=True,
    network="none",
    revision=7,
)


def applied(path: Path, text: str, current: Lending = STRICT) -> Lending:
    (path / "policy.yaml").write_text(text)
    return load_lending(path / "policy.yaml", current=current)


def test_a_file_changes_only_what_it_names(tmp_path: Path) -> None:
    policy = applied(tmp_path, "caps: [{project: bio, limit: {devices: 1}}]\nlongest_run: 6h")
    assert policy == changed(STRICT, caps=(*STRICT.caps, cap("bio", 1)), longest_run=6 * HOUR)


def test_a_cap_is_removed_by_name(tmp_path: Path) -> None:
    assert applied(tmp_path, "caps: [{project: chem, limit: {}}]").caps == (cap("vision", 0),)
    assert applied(tmp_path, "caps: []").caps == ()


def test_a_printed_policy_can_be_edited_and_applied(tmp_path: Path) -> None:
    printed = lending_fields(STRICT)
    assert applied(tmp_path, yaml.safe_dump(printed), Lending()) == STRICT
    edited = printed | {"caps": [{"project": "chem", "limit": {"devices": 4}}]}
    assert applied(tmp_path, yaml.safe_dump(edited)) == changed(STRICT, caps=(cap("chem", 4),))
