"""The quotas of projects in the federation's core."""

import pytest

from federation.domain.events import SetProject
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.project import ProjectSettings, Quotas, UserLimit
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.states import RunState, WaitReason
from serverlib.runtime.effects import Fail
from tests.support.federation import PROJECT, CoreHarness, all_of, make_gpu_class, make_spec


def limited(**quotas: int) -> CoreHarness:
    harness, settings = CoreHarness(), ProjectSettings(quotas=Quotas(**quotas))
    harness.handle(SetProject(correlation_id=0, id=PROJECT, create=True, settings=settings))
    return harness


def refusal(effects: list[object]) -> str:
    (fail,) = all_of(effects, Fail)
    assert fail.error.reason is Reason.QUOTA_EXCEEDED
    return fail.error.remedy


def with_devices(count: int) -> TaskSpec:
    return make_spec(resources=Resources(accelerators=Accelerators(count=count)))


def test_running_tasks_do_not_count_as_queued() -> None:
    harness = limited(queued_tasks=1)
    harness.run_task()
    harness.submit()
    harness.restart()
    assert "--max-queued-tasks" in refusal(harness.create())
    harness.submit(project="other")


def test_large_specs_are_refused_until_others_end() -> None:
    harness = CoreHarness()
    large = make_spec(run=RunSpec(command=("true",), env={"TEXT": "x" * 360_000}))
    tasks = [harness.submit(large) for _ in range(186)]
    harness.restart()
    assert "--max-spec-bytes" in refusal(harness.create(large))
    harness.cancel(tasks[0])
    harness.submit(large)


def test_runs_wait_in_order_for_the_device_quota() -> None:
    harness = limited(device_millis=2_000)
    harness.connect(classes=(make_gpu_class(),))
    assert "--max-devices" in refusal(harness.create(with_devices(3)))
    tasks = [harness.submit(with_devices(1)) for _ in range(4)]
    assert len(harness.place()) == 2
    harness.restart()
    harness.connect(classes=(make_gpu_class(),))
    assert not harness.place()
    wait = harness.wait_of(tasks[3])
    assert wait is not None
    assert wait.reason is WaitReason.QUOTA
    harness.end(tasks[0])
    harness.advance(1)
    assert [assignment.task.id for assignment in harness.place()] == [tasks[2].id]


def test_colleagues_take_turns_for_the_device_quota() -> None:
    harness = limited(device_millis=1_000)
    harness.connect(classes=(make_gpu_class(),))
    sweep = [harness.submit(with_devices(1), principal="ann", actor="ann") for _ in range(3)]
    harness.place()
    harness.update(sweep[0], RunState.RUNNING)
    single = harness.submit(with_devices(1), principal="bob", actor="bob")
    assert not harness.place()
    harness.end(sweep[0])
    assert [assignment.task.id for assignment in harness.place()] == [single.id]


def test_a_user_at_their_device_limit_does_not_block_a_colleague() -> None:
    harness = limited()
    users = ("ann", "ann", "ann", "bob")
    tasks = [harness.submit(with_devices(1), actor=user) for user in users]
    settings = ProjectSettings(quotas=Quotas(user_device_millis=1_000))
    harness.handle(SetProject(correlation_id=0, id=PROJECT, create=False, settings=settings))
    harness.connect(classes=(make_gpu_class(),))
    assert "--max-devices LIMIT --until" in refusal(harness.create(with_devices(2)))
    assert {assignment.task.id for assignment in harness.place()} == {tasks[0].id, tasks[3].id}
    harness.restart()
    harness.connect(classes=(make_gpu_class(),))
    assert not harness.place()
    harness.end(tasks[0])
    harness.advance(1)
    assert [assignment.task.id for assignment in harness.place()] == [tasks[1].id]


def give_limit(harness: CoreHarness, user: str, devices: int, for_s: int) -> None:
    until_ms = harness.clock.now().utc_ms + for_s * 1_000
    limit = UserLimit(user=user, device_millis=devices * 1_000, until_ms=until_ms)
    settings = ProjectSettings(user_limit=limit)
    harness.handle(SetProject(correlation_id=0, id=PROJECT, create=False, settings=settings))


def test_a_higher_limit_applies_to_one_user_until_it_expires() -> None:
    harness = limited(user_device_millis=1_000)
    harness.connect(classes=(make_gpu_class(),))
    tasks = [harness.submit(with_devices(1), actor=user) for user in ("ann", "ann", "bob", "bob")]
    assert len(harness.place()) == 2
    give_limit(harness, "ann", 2, for_s=5)
    harness.advance(1)
    assert [assignment.task.id for assignment in harness.place()] == [tasks[1].id]
    harness.submit(with_devices(2), actor="ann")
    assert refusal(harness.create(with_devices(2), actor="bob"))
    harness.advance(5)
    assert refusal(harness.create(with_devices(2), actor="ann"))


def test_waiting_tasks_start_when_a_lower_limit_expires_after_a_restart() -> None:
    harness = limited()
    task = harness.submit(with_devices(1), actor="ann")
    give_limit(harness, "ann", 0, for_s=5)
    harness.restart()
    harness.connect(classes=(make_gpu_class(),))
    harness.advance(4)
    assert not harness.place()
    harness.advance(1)
    assert [assignment.task.id for assignment in harness.place()] == [task.id]
    assert not harness.core.projects.get(PROJECT).user_limits


def test_distinct_unplaceable_tasks_delay_no_other_task() -> None:
    harness = CoreHarness()
    harness.connect()
    for n in range(1, 301):
        run = RunSpec(command=("true",), timeout=n * 60_000)
        harness.submit(make_spec(run=run, resources=Resources(cpu=10**6)))
    own, other = harness.submit(), harness.submit(project="other")
    assert {assignment.task.id for assignment in harness.place()} == {own.id, other.id}
    harness.check_invariants()


TEN_GIB = Accelerators(memory=10 << 30)


@pytest.mark.parametrize(
    ("share", "devices", "limit", "expected"),
    [
        (TEN_GIB, [(80, 0)], 1_000, [125] * 4),
        (TEN_GIB, [(80, 0)], 300, [125] * 2),
        (TEN_GIB, [(16, 0)], 1_000, [625]),
        (TEN_GIB, [(16, 0), (80, 0)], 1_000, [125] * 4),
        (TEN_GIB, [(40, 500)], 1_000, [500] * 2),
        (Accelerators(fraction=1), [(40, 500)], 1_000, [500] * 2),
    ],
)
def test_a_share_counts_as_what_it_occupies(
    share: Accelerators, devices: list[tuple[int, int]], limit: int, expected: list[int]
) -> None:
    harness = limited(device_millis=limit)
    node = make_gpu_class()
    classes = (changed(node, device_memory=gib << 30, partition=mig) for gib, mig in devices)
    harness.connect(classes=tuple(classes))
    for _ in range(4):
        harness.submit(make_spec(resources=Resources(accelerators=share)))
    assert [assignment.max_share for assignment in harness.place()] == expected
    harness.restart()
    assert harness.core.quotas.usage(PROJECT).device_millis == sum(expected)
