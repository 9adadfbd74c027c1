"""The catalog repairs the copies of ended tasks for as long as they are kept."""

import pytest

from federation.domain.copies import attempts, catalog, queues
from federation.domain.copies.queues import COPY_QUEUE
from federation.domain.copies.unlisted import UNLISTED, UnlistedTask
from federation.domain.effects import ReadCatalog
from federation.domain.events import (
    AdmitRegion,
    DataLost,
    DeleteTasks,
    PolicyChanged,
    PurgeTasks,
    SetProjectTrust,
)
from federation.domain.rows import CATALOG, DONE, INDEX
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.project import TRUST_ALL, ProjectTrust
from intertie.model.snapshot_choice import check_resume_source, with_selected
from intertie.model.spec import CheckpointSpec, Placement, Residency
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from intertie.rules.residency.policy import Policy, TransferRule
from serverlib.model.copies import CopyStatus, ReleaseCopy
from serverlib.model.federation_session import InventoryRequest, RunInventory
from serverlib.runtime.effects import Tick, Write
from tests.support.catalog import read_catalog
from tests.support.federation import all_of, make_spec, messages, present
from tests.unit.federation.regions.test_copies import OUTPUT, Scene

HOUR_S = 3600


def item_of(scene: Scene, kind: ItemKind = ItemKind.RESULTS) -> StoredItem:
    return next(item for item in scene.shown.items if item.kind is kind)


def reads(scene: Scene) -> int:
    return len(all_of(scene.harness.effects, ReadCatalog))


def skip(scene: Scene, seconds: int) -> None:
    scene.harness.clock.advance_ns(seconds * 10**9)
    scene.harness.handle(Tick())


def restart(scene: Scene, *regions: str) -> None:
    scene.harness.restart()
    for region in regions:
        scene.harness.connect(region)


def finished(*regions: str) -> Scene:
    scene = Scene(*regions)
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.hand_over()
    return scene


@pytest.mark.parametrize("uri", ["", "s3://bucket/run"])
@pytest.mark.parametrize("restarts", [False, True])
def test_outputs_get_their_copy_when_the_other_region_returns(uri: str, restarts: bool) -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(uri=uri))
    scene.harness.disconnect("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    if restarts:
        restart(scene, "eu")
    skip(scene, 20 * HOUR_S)
    assert "no other region is reachable" in item_of(scene).problem
    assert reads(scene) == 0

    scene.harness.connect("us")
    scene.hand_over()
    assert (item_of(scene).intact_regions, item_of(scene).problem) == (("eu", "us"), "")
    assert sum(write.kind == DONE for write in all_of(scene.harness.effects, Write)) == 1
    skip(scene, 20 * HOUR_S)
    assert reads(scene) == 1


def test_item_without_a_permitted_region_causes_no_work_until_trust_changes() -> None:
    scene = Scene("us")
    trust = SetProjectTrust(correlation_id=1, id="demo", trust=ProjectTrust(regions=("eu",)))
    scene.harness.handle(trust)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    restart(scene, "eu", "us")
    scene.harness.advance(700)
    assert (reads(scene), scene.events("COPY_FAILED")) == (0, [])
    assert item_of(scene).problem == "no other region may store it"
    scene.harness.handle(changed(trust, trust=TRUST_ALL))
    scene.hand_over()
    assert item_of(scene).intact_regions == ("eu", "us")


def test_sweep_that_ends_faster_than_it_is_copied_waits_in_the_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (attempts, catalog):
        monkeypatch.setattr(module, "PAGE", 4)
    scene = Scene()
    harness = scene.harness
    sweep = [harness.run_task() for _ in range(40)]
    harness.connect("us")
    for task in sweep:
        harness.end(task, outputs=(OUTPUT,))
    assert len(harness.core.copies.catalog.active) < 16
    scene.hand_over()
    assert {harness.shown(task).runs[0].copied_to for task in sweep} == {("us",)}
    scene.end(Outcome.SUCCEEDED)
    scene.leave()
    assert harness.core.copies.departures.progress("eu").tasks == 41
    scene.hand_over()
    assert scene.has_left()
    assert {harness.shown(task).runs[0].stored_at for task in sweep} == {"us"}


def test_failing_copy_backs_off_across_restarts_and_has_one_event() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    for wait_s in (120, 240, 480):
        scene.answer(error="QUOTA_EXCEEDED", message="it is full")
        restart(scene, "eu", "us")
        scene.harness.advance(wait_s - 5)
        assert scene.requests() == []
        scene.harness.advance(5)
    assert scene.events("COPY_FAILED") == [item_of(scene).problem]
    scene.answer()
    assert not item_of(scene).lacks_copy


@pytest.mark.parametrize("kind", [ItemKind.RESULTS, ItemKind.CHECKPOINT])
@pytest.mark.parametrize("region", ["eu", "us"])
@pytest.mark.parametrize("is_damaged", [True, False])
def test_damage_is_repaired_at_once_and_a_dropped_copy_after_a_day(
    kind: ItemKind, region: str, is_damaged: bool
) -> None:
    scene = finished("us")
    for other in "abc" if is_damaged else "":
        scene.harness.connect(other)
    loss = DataLost(task=scene.current, region=region, kind=kind, run=1, is_damaged=is_damaged)
    scene.harness.handle(changed(loss, region="stranger"))
    scene.harness.handle(loss)
    scene.harness.handle(loss)
    assert len(item_of(scene, kind).intact_regions) == 1
    if not is_damaged:
        scene.hand_over()
        skip(scene, 23 * HOUR_S)
        scene.hand_over()
        assert "needed space" in item_of(scene, kind).problem
        skip(scene, HOUR_S)
    scene.hand_over()
    assert set(item_of(scene, kind).intact_regions) == {"eu", "us"}
    assert len(scene.events("DATA_DAMAGED")) == is_damaged


def restore(scene: Scene, region: str) -> None:
    requests = dict(messages(scene.harness.advance(61), InventoryRequest))
    inventory = RunInventory(id=requests[region].id, entries=(), last=True, restored=True)
    scene.harness.receive(inventory, region)


@pytest.mark.parametrize(("region", "other"), [("eu", "us"), ("us", "eu")])
def test_results_in_a_restored_region_are_read_and_repaired_from_their_copy(
    region: str, other: str
) -> None:
    scene = finished("us")
    for _ in range(2):
        restore(scene, region)
        assert item_of(scene).intact_regions == (other,)
        assert scene.shown.runs[0].stored_at == other
        scene.hand_over()
        restart(scene, "eu", "us")
        assert item_of(scene).intact_regions == ("eu", "us")


def test_results_without_a_copy_are_still_read_from_a_restored_region() -> None:
    scene = finished()
    restore(scene, "eu")
    assert item_of(scene).intact_regions == ("eu",)


@pytest.mark.parametrize("fate", ["is removed", "stays away"])
def test_the_last_copy_is_kept_and_copied_again(fate: str) -> None:
    scene = finished("us")
    scene.harness.connect("third")
    scene.harness.disconnect("eu")
    skip(scene, 23 * HOUR_S)
    assert scene.requests() == []
    seen = len(scene.harness.effects)
    if fate == "is removed":
        scene.remove("eu")
    else:
        skip(scene, 2 * HOUR_S)
    scene.hand_over()
    assert all({"us", "third"} <= set(item.intact_regions) for item in scene.shown.items)
    assert not messages(scene.harness.effects[seen:], ReleaseCopy)


def test_last_disk_is_handed_over() -> None:
    scene = Scene("new")
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.end(Outcome.SUCCEEDED, last_disk=disk)
    assert scene.requests() == []
    scene.leave()
    scene.hand_over()
    assert scene.has_left()
    assert present(with_selected(scene.shown, "1:last-disk").checkpoint_origin).region == "new"
    assert scene.events("DATA_LEFT_BEHIND") == []


def test_region_does_not_leave_if_its_successor_fails_during_the_drain() -> None:
    scene = Scene()
    running = scene.harness.run_task()
    scene.harness.connect("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.leave()
    scene.hand_over()
    scene.harness.disconnect("us")
    scene.harness.end(running)
    scene.harness.handle(DeleteTasks(tasks=(scene.harness.read(running.id),)))
    scene.harness.advance(100)
    assert not scene.has_left()
    scene.harness.connect("third")
    scene.hand_over()
    assert scene.has_left()
    assert scene.shown.runs[0].stored_at == "third"


def test_a_leaving_region_hands_a_checkpoint_over_again_if_its_successor_fails() -> None:
    scene = Scene(checkpoint=CheckpointSpec(copies=1))
    running = scene.harness.run_task()
    scene.harness.connect("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    scene.leave()
    scene.hand_over()
    scene.harness.disconnect("us")
    scene.harness.end(running)
    scene.harness.handle(DeleteTasks(tasks=(scene.harness.read(running.id),)))
    scene.harness.advance(100)
    assert not scene.has_left()
    scene.harness.connect("third")
    scene.hand_over()
    assert scene.has_left()
    assert present(scene.shown.checkpoint_origin).region == "third"


def catalog_rows(scene: Scene) -> list[str]:
    listing = scene.harness.listing.items()
    return [key for (kind, key), (scope, _) in listing if kind == CATALOG or scope[:1] == "/"]


def test_a_task_that_a_migration_has_marked_is_listed_before_its_region_leaves() -> None:
    scene = Scene()
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    rows, task = scene.harness.rows, scene.shown
    for key in catalog_rows(scene):
        for kind in (CATALOG, INDEX):
            rows.pop((kind, key), None)
            scene.harness.listing.pop((kind, key), None)
    rows[UNLISTED, task.id] = UnlistedTask(project=task.project, id=task.id)
    restart(scene, "eu", "us")
    scene.leave()
    scene.hand_over()
    assert scene.has_left()
    assert scene.shown.runs[0].stored_at == "us"
    assert (UNLISTED, task.id) not in scene.harness.rows


def test_retry_keeps_a_handover_that_ended_after_the_server_read_the_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scene = Scene("us")
    scene.end(Outcome.FAILED, failure=FailureClass.USER, outputs=(OUTPUT,))
    stale = scene.current
    scene.leave()
    scene.hand_over()
    with monkeypatch.context() as patch:
        patch.setattr(type(scene.harness), "read", lambda *_: stale)
        scene.harness.retry(scene.task)
    assert (scene.shown.runs[0].stored_at, catalog_rows(scene)) == ("us", [])


def test_slow_read_does_not_bring_a_deleted_task_back() -> None:
    scene = finished()
    harness = scene.harness
    effects = harness.core.effects.begin(harness.clock.now())
    harness.core.copies.catalog.read(ReadCatalog(kind=DONE, scope="demo"), lambda _: None)
    page = read_catalog(all_of(list(effects), ReadCatalog)[0], harness.stored, harness.listing)
    harness.handle(DeleteTasks(tasks=page.tasks))
    other = harness.run_task()
    skip(scene, HOUR_S)
    harness.end(other)
    harness.handle(DeleteTasks(tasks=(harness.read(other.id),)))
    harness.connect("us")
    harness.handle(page)
    assert (scene.requests(), catalog_rows(scene)) == ([], [])


def test_queue_expires_with_its_tasks() -> None:
    scene = finished()
    harness = scene.harness
    skip(scene, 25 * HOUR_S)
    later = harness.submit()
    harness.cancel(later)
    for task, count in ((scene.task, 1), (later, 0)):
        harness.handle(PurgeTasks(correlation_id=1, shard=1, tasks=(task.id,)))
        assert sum(kind == COPY_QUEUE for kind, _ in harness.rows) == count


def test_task_stops_naming_a_previous_snapshot_that_its_region_has_dropped() -> None:
    scene = Scene()
    scene.save(1)
    scene.save(2)
    newest = changed(present(scene.current.checkpoint), previous=None)
    scene.harness.update(scene.task, RunState.RUNNING, checkpoint=newest)
    assert scene.current.checkpoint == newest


def lose(scene: Scene, kind: ItemKind, *, is_damaged: bool = True) -> None:
    loss = DataLost(task=scene.current, region="eu", kind=kind, run=1, is_damaged=is_damaged)
    scene.harness.handle(loss)


def test_damaged_checkpoint_is_not_given_up_for_a_copy_in_a_region_that_is_gone() -> None:
    scene = finished("us")
    scene.remove("us")
    lose(scene, ItemKind.CHECKPOINT)
    assert present(scene.shown.checkpoint_origin).region == "eu"
    assert "no copy is intact" in scene.events("DATA_DAMAGED")[0]


@pytest.mark.parametrize("kind", [ItemKind.CHECKPOINT, ItemKind.RESULTS])
def test_only_copy_counts_again_after_its_repair_and_is_copied(kind: ItemKind) -> None:
    scene = finished()
    repair = DataLost(task=scene.current, region="eu", kind=kind, run=1, is_repaired=True)
    scene.harness.handle(repair)
    lose(scene, kind)
    assert item_of(scene, kind).intact_regions == ()
    scene.harness.handle(repair)
    scene.harness.handle(repair)
    assert len(scene.events("DATA_REPAIRED")) == 1
    scene.harness.connect("us")
    scene.hand_over()
    assert set(item_of(scene, kind).intact_regions) == {"eu", "us"}


def test_report_of_a_repair_does_not_replace_the_repair_from_an_intact_copy() -> None:
    scene, kind = finished("us"), ItemKind.RESULTS
    lose(scene, kind)
    repair = DataLost(task=scene.current, region="eu", kind=kind, run=1, is_repaired=True)
    scene.harness.handle(repair)
    assert item_of(scene, kind).intact_regions == ("us",)


def test_region_that_joins_again_is_asked_for_its_copies_again() -> None:
    scene = finished("us")
    scene.leave(region="us")
    assert scene.has_left("us")
    place = scene.harness.core.registry.records["us"].jurisdiction
    scene.harness.handle(AdmitRegion(correlation_id=1, region="us", jurisdiction=place, actor="a"))
    scene.harness.connect("us")
    assert {item.intact_regions for item in scene.shown.items} == {("eu",)}
    scene.hand_over()
    assert {item.intact_regions for item in scene.shown.items} == {("eu", "us")}


@pytest.mark.parametrize("is_damaged", [True, False])
def test_checkpoint_that_is_lost_during_its_copy_survives_a_departure(is_damaged: bool) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    ((_, request),) = scene.requests()
    lose(scene, ItemKind.CHECKPOINT, is_damaged=is_damaged)
    scene.harness.receive(CopyStatus(id=request.id, done=True), "us")
    scene.leave(region="us")
    scene.hand_over()
    assert scene.has_left("us")
    assert item_of(scene, ItemKind.CHECKPOINT).intact_regions == ("eu",)


def test_of_two_regions_that_leave_the_one_with_intact_results_hands_them_over() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.hand_over()
    scene.leave()
    scene.leave("d2", "us")
    lose(scene, ItemKind.RESULTS)
    scene.requests()
    scene.harness.connect("third")
    assert scene.answer(proof="third").source.region == "us"
    scene.hand_over()
    assert scene.has_left("eu")
    assert scene.has_left("us")


def test_copy_becomes_spare_again_after_a_long_outage() -> None:
    scene = finished("us")
    scene.harness.disconnect("eu")
    skip(scene, 25 * HOUR_S)
    assert scene.answer().check_only
    scene.harness.connect("eu")
    released = messages(scene.harness.advance(700), ReleaseCopy)
    assert ("us", ReleaseCopy(task=str(scene.task.name), run=1, when_full=True)) in released


def test_tasks_with_ever_new_rules_share_a_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "MAX_QUEUES", 2, raising=False)
    scene = Scene()
    harness = scene.harness
    specs = [make_spec(placement=Placement(only=("eu", f"r{n}"))) for n in range(6)]
    tasks = [harness.run_task(spec) for spec in specs]
    for task in tasks:
        harness.end(task, outputs=(OUTPUT,))
    assert sum(kind == COPY_QUEUE for kind, _ in harness.rows) == 3
    for region in ("r4", "r5"):
        harness.connect(region)
        skip(scene, 200)
        scene.hand_over()
    assert [harness.shown(t).runs[0].copied_to for t in tasks] == [()] * 4 + [("r4",), ("r5",)]


def test_copy_of_a_copy_goes_only_where_the_original_could_go() -> None:
    scene = Scene()
    harness = scene.harness
    rules = (
        TransferRule(name="to-us", data_classes=("personal",), source=("DE",), to=("US",)),
        TransferRule(name="from-us", data_classes=("personal",), source=("US",), to=("*",)),
    )
    harness.handle(PolicyChanged(policy=Policy(data_classes=(("personal", ""),), rules=rules)))
    scene.task = harness.run_task(make_spec(residency=Residency(data_class="personal")))
    harness.connect("us", jurisdiction="US")
    harness.connect("br", jurisdiction="BR")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.hand_over()
    scene.remove("eu")
    scene.hand_over()
    assert {item.intact_regions for item in scene.shown.items} == {("us",)}
    assert item_of(scene).problem == "no other region may store it"
    harness.connect("us2", jurisdiction="US")
    skip(scene, 200)
    scene.hand_over()
    assert {item.intact_regions for item in scene.shown.items} == {("us", "us2")}


def test_reader_of_a_dropped_last_disk_is_not_sent_to_its_region() -> None:
    scene = Scene()
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.end(Outcome.SUCCEEDED, last_disk=disk)
    lose(scene, ItemKind.LAST_DISK, is_damaged=False)
    with pytest.raises(IntertieError, match="No region has the last disk of run 1"):
        with_selected(scene.shown, "1:last-disk")


@pytest.mark.parametrize(("error", "leaves"), [("NOT_FOUND", True), ("DIGEST_MISMATCH", False)])
def test_only_an_expired_last_disk_stays_behind(error: str, leaves: bool) -> None:
    scene = Scene("us")
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.harness.end(scene.task, last_disk=disk)
    scene.leave()
    while requests := scene.requests():
        for region, request in requests:
            code = error if request.is_last_disk else ""
            status = CopyStatus(id=request.id, done=True, error=code, proof="us")
            scene.harness.receive(status, region)
    assert scene.has_left() is leaves


def test_no_task_resumes_from_an_older_copy_of_a_finished_model() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(2)
    scene.end(Outcome.SUCCEEDED)
    check_resume_source(scene.shown)
    scene.remove("eu")
    assert present(scene.shown.checkpoint).step == 1
    with pytest.raises(IntertieError, match="Only an older copy"):
        check_resume_source(scene.shown)
