"""The recovery that the federation chooses for each class of failure, and its explanation."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.task_state.lifecycle import accept_late_checkpoint
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant, resources_of
from intertie.billing.pricing.prices import PriceList
from intertie.model.failure import Diagnosis, EvidenceSource, Failure
from intertie.model.money import Money
from intertie.model.pool import NodeClass
from intertie.model.retry import RetryLimits
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Accelerators, Budget, Resources, RunSpec, TaskSpec, Variant, When
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef, Task
from intertie.model.token import Token
from intertie.model.validate import resource_requests
from intertie.wire.canonical import spec_sha256
from serverlib.model.federation_session import OfferRequest
from serverlib.rules.failure.recovery import FREE_ATTEMPTS_PER_NODE
from tests.support.federation import CoreHarness, make_node_class, make_spec, messages, present

GIB = 1 << 30
LOG, DEVICE = EvidenceSource.LOG, EvidenceSource.DEVICE


def _gpus(model: str, gib: int) -> NodeClass:
    return make_node_class(
        vendor="nvidia", model=model, max_devices=2, device_memory=gib * GIB, free_blocks={2: 2}
    )


CLASSES = (
    _gpus("L4", 24),
    _gpus("A100", 40),
    changed(_gpus("H100", 80), tags={"cuda_major": "13"}),
)


def _failure(kind: FailureClass, source: EvidenceSource = LOG, **changes: Any) -> Failure:
    diagnosis = Diagnosis(failure_class=kind, confidence=0.9, source=source, summary="it broke")
    failure = Failure(
        node="n1",
        outcome=Outcome.FAILED,
        failure_class=kind,
        signature=f"{kind} exit 1 aa",
        message="it broke",
        diagnosis=diagnosis,
        placement=1,
    )
    return changed(failure, **changes)


def _start(harness: CoreHarness, spec: TaskSpec) -> Task:
    harness.connect(classes=CLASSES)
    task = harness.submit(spec)
    request = messages(harness.advance(0.001) + harness.effects, OfferRequest)[-1][1]
    harness.offer(request, variant=0 if spec.run.variants else -1)
    harness.update(task, RunState.RUNNING)
    return harness.task(task)


def _end(harness: CoreHarness, task: Task, *failures: Failure, **changes: Any) -> Task:
    last = failures[-1]
    fields = {"node": last.node, "message": last.message, "placements": len(failures), **changes}
    harness.end(task, Outcome.FAILED, last.failure_class, failures=failures, **fields)
    harness.check_invariants()
    return harness.task(task)


def _reassign(harness: CoreHarness) -> SendAssignment:
    harness.advance(100)
    harness.send_summary(classes=CLASSES)
    harness.advance(1)
    (assignment,) = harness.place()
    return assignment


def _with_gpu(**fields: Any) -> TaskSpec:
    return make_spec(resources=Resources(accelerators=Accelerators(**fields)), max_attempts=5)


def _with_max_memory(gib: int) -> TaskSpec:
    spec = make_spec(resources=Resources(memory=4 * GIB), max_attempts=5)
    return changed(spec, tolerance=changed(spec.tolerance, max_memory=gib * GIB))


def test_device_ooms_move_to_larger_devices_until_none_is_left(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1))
    for node, had in (("n1", 24), ("n2", 40)):
        oom = _failure(FailureClass.OOM_DEVICE, node=node, device_memory=had * GIB)
        assert _end(harness, task, oom).state is TaskState.PENDING
        sent = _reassign(harness)
        spec = present(sent.task.spec)
        assert had * GIB < spec.resources.accelerators.memory < 1.2 * had * GIB
        assert parse_grant(sent.grant).spec_sha256 == spec_sha256(spec)
    ref = CheckpointRef(
        step=7, manifest="ab" * 32, size=1, token=Token(sent.task.epoch, 1), committed_ms=1
    )
    oom = _failure(FailureClass.OOM_DEVICE, device_memory=80 * GIB)
    failed = _end(harness, task, oom, checkpoint=ref)
    assert (failed.state, failed.attempts) == (TaskState.FAILED, 3)
    assert "no device with more than 80GiB" in failed.message
    assert "reduce the batch size" in failed.message
    assert "Snapshot 7 is kept" in harness.events(task)[-1].message
    harness.retry(task)
    assert _reassign(harness).task.checkpoint == ref


def test_device_oom_stays_within_the_requested_models(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1, model=("L4",)))
    oom = _failure(FailureClass.OOM_DEVICE, device_memory=24 * GIB)
    assert _end(harness, task, oom).state is TaskState.FAILED


def _with_variants() -> TaskSpec:
    variants = tuple(
        Variant(when=When(), resources=Resources(accelerators=Accelerators(count=1, model=(name,))))
        for name in ("A100", "L4", "H100")
    )
    return make_spec(run=RunSpec(command=("true",), variants=variants))


def test_device_oom_applies_to_every_variant(harness: CoreHarness) -> None:
    task = _start(harness, _with_variants())
    after = _end(harness, task, _failure(FailureClass.OOM_DEVICE, device_memory=40 * GIB))
    assert {r.device_memory for r in resource_requests(present(after.spec))} == {44 * GIB}


def test_device_oom_cannot_leave_the_variant_of_its_checkpoint(harness: CoreHarness) -> None:
    task = _start(harness, _with_variants())
    token = Token(task.epoch, 1)
    ref = CheckpointRef(step=1, manifest="ab" * 32, size=1, token=token, committed_ms=1)
    oom = _failure(FailureClass.OOM_DEVICE, device_memory=40 * GIB)
    failed = _end(harness, task, oom, checkpoint=ref)
    assert failed.state is TaskState.FAILED
    assert "checkpoint.portable" in failed.message


@pytest.mark.parametrize(
    ("share", "had", "expected"),
    [
        (Accelerators(fraction=250), 10, Accelerators(fraction=500, memory=11 * GIB)),
        (Accelerators(fraction=1_000), 40, Accelerators(fraction=1_000, memory=44 * GIB)),
        (Accelerators(memory=10 * GIB), 10, Accelerators(memory=20 * GIB)),
        (Accelerators(memory=50 * GIB), 50, Accelerators(memory=75 * GIB)),
    ],
)
def test_a_share_grows(
    harness: CoreHarness, share: Accelerators, had: int, expected: Accelerators
) -> None:
    task = _start(harness, make_spec(resources=Resources(accelerators=share)))
    after = _end(harness, task, _failure(FailureClass.OOM_DEVICE, device_memory=had * GIB))
    assert present(after.spec).resources.accelerators == expected


@pytest.mark.parametrize("reported", [0, -5, 1 << 62])
def test_an_absurd_device_size_fails_the_task(harness: CoreHarness, reported: int) -> None:
    task = _start(harness, _with_gpu(count=1))
    oom = _failure(FailureClass.OOM_DEVICE, device_memory=reported)
    assert _end(harness, task, oom).state is TaskState.FAILED


def test_host_oom_doubles_the_memory_and_the_grant_up_to_the_limit(harness: CoreHarness) -> None:
    task = _start(harness, _with_max_memory(10))
    for had, expected in ((4, 8), (8, 10)):
        _end(harness, task, _failure(FailureClass.OOM_HOST, node=f"n{had}", memory=had * GIB))
        grant = parse_grant(_reassign(harness).grant)
        assert grant.resources["mem.held_mib_ms"] == expected * 1_024_000
    failed = _end(harness, task, _failure(FailureClass.OOM_HOST, memory=10 * GIB))
    assert failed.state is TaskState.FAILED
    assert "reached tolerance.max_memory (10GiB)" in failed.message
    harness.retry(task, limits=RetryLimits(memory_bytes=12 * GIB))
    assert harness.state(task) is TaskState.PENDING


def test_memory_grows_only_within_the_budget() -> None:
    harness = CoreHarness(
        price_list=PriceList("p1", "EUR", 2, {"mem.held_mib_ms": Money("EUR", 1)})
    )
    spec = _with_max_memory(16)
    hourly = harness.price_list.hourly_nanos(resources_of(resource_requests(spec)[0]))
    task = _start(
        harness, changed(spec, budget=Budget(per_hour=Money.of_nanos("EUR", hourly * 3 // 2)))
    )
    after = _end(harness, task, _failure(FailureClass.OOM_HOST, memory=4 * GIB))
    assert present(after.spec).resources.memory == 6 * GIB
    _reassign(harness)
    failed = _end(harness, task, _failure(FailureClass.OOM_HOST, memory=6 * GIB))
    assert (failed.state, "budget" in failed.message) == (TaskState.FAILED, True)


def test_host_oom_fails_a_task_without_a_limit(harness: CoreHarness) -> None:
    failed = _end(harness, _start(harness, make_spec()), _failure(FailureClass.OOM_HOST))
    assert failed.state is TaskState.FAILED
    assert "tolerance.max_memory is not set" in failed.message


def test_only_the_failed_member_of_an_array_grows(harness: CoreHarness) -> None:
    harness.connect()
    array = harness.submit(changed(_with_max_memory(16), array=2))
    harness.place()
    _end(harness, harness.members(array)[0], _failure(FailureClass.OOM_HOST, memory=4 * GIB))
    harness.restart()
    sizes = [present(member.spec).resources.memory for member in harness.members(array)]
    assert sizes == [8 * GIB, 4 * GIB]


def test_hardware_faults_are_free_up_to_a_limit(harness: CoreHarness) -> None:
    task = _start(harness, make_spec(max_attempts=1))
    for n in range(FREE_ATTEMPTS_PER_NODE):
        after = _end(harness, task, _failure(FailureClass.HARDWARE, DEVICE, node=f"n{n}"))
        assert (after.state, after.attempts, after.free_attempts) == (TaskState.PENDING, 0, n + 1)
        assert "costs no attempt" in harness.events(task)[-1].message
        _reassign(harness)
    assert _end(harness, task, _failure(FailureClass.HARDWARE, DEVICE)).state is TaskState.HELD


def test_hardware_text_in_a_log_costs_an_attempt_and_spares_the_region(
    harness: CoreHarness,
) -> None:
    task = _start(harness, make_spec())
    after = _end(harness, task, _failure(FailureClass.HARDWARE))
    assert (after.state, after.attempts, after.free_attempts) == (TaskState.PENDING, 1, 0)
    assert "log only" in harness.events(task)[-1].message
    assert not harness.core.router.history.revision


def test_retries_of_the_region_are_explained_once_and_counted(harness: CoreHarness) -> None:
    task = _start(harness, make_spec())
    xid = _failure(FailureClass.HARDWARE, DEVICE, is_retried=True, checkpoint_step=3)
    timeout = _failure(FailureClass.COMMUNICATION, node="n2", placement=2, is_retried=True)
    for failures in ((xid,), (xid, timeout)):
        for state in (RunState.QUEUED, RunState.RUNNING):
            harness.update(task, state, failures=failures)
    assert [e.message for e in harness.events(task) if e.reason == "RECOVERY"] == [
        (
            "HARDWARE on eu/n1: it broke. The evidence is from the device. Intertie retries "
            "without the faulty hardware. A hardware fault costs no attempt. "
            "The task gets the files of snapshot 3."
        ),
        (
            "COMMUNICATION on eu/n2: it broke. The evidence is from the task's log only. Intertie "
            "retries on other nodes, if any are free. This used attempt 1 of 3. The task has no "
            "checkpoint and starts again."
        ),
    ]
    harness.end(task, failures=(xid, timeout), placements=3)
    assert (harness.task(task).attempts, harness.task(task).free_attempts) == (2, 1)


def test_preempted_task_is_held_if_its_attempts_are_used_up(harness: CoreHarness) -> None:
    task = _start(harness, make_spec(max_attempts=2))
    harness.end(task, Outcome.PREEMPTED, placements=3)
    assert harness.task(task).state is TaskState.HELD


def test_equal_failures_with_progress_between_them_do_not_hold(harness: CoreHarness) -> None:
    task = _start(harness, make_spec(max_attempts=9))
    for node, step in (("n1", 1), ("n2", 2)):
        hang = _failure(FailureClass.HANG, node=node, checkpoint_step=step)
        assert _end(harness, task, hang).state is TaskState.PENDING
        _reassign(harness)
    assert _end(harness, task, changed(hang, node="n3")).state is TaskState.HELD


def test_io_failures_wait_longer_each_time(harness: CoreHarness) -> None:
    task = _start(harness, make_spec(max_attempts=9))
    for n in range(4):
        _end(harness, task, _failure(FailureClass.IO, node=f"n{n}"))
        delay_ms = present(harness.wait_of(task)).next_ms - harness.clock.now().utc_ms
        assert 3_000 << n <= delay_ms <= 10_000 << n
        _reassign(harness)
        harness.update(task, RunState.RUNNING)


def test_a_region_without_other_nodes_is_asked_last(harness: CoreHarness) -> None:
    task = _start(harness, make_spec())
    harness.connect("us")
    _end(harness, task, _failure(FailureClass.COMMUNICATION, is_only_node=True))
    assert [region for region, _ in messages(harness.advance(0.5), OfferRequest)] == ["us"]
    harness.disconnect("us")
    assert _reassign(harness).task.region == "eu"


def test_a_user_error_stops_at_once(harness: CoreHarness) -> None:
    task = _start(harness, make_spec())
    failed = _end(harness, task, _failure(FailureClass.USER, message="KeyError: 'label'"))
    assert (failed.state, failed.message) == (TaskState.FAILED, "KeyError: 'label'")
    assert "does not retry" in harness.events(task)[-1].message


@pytest.mark.parametrize("reported", [-GIB, -(1 << 63)])
def test_host_memory_grows_from_the_spec_if_the_region_reports_a_negative_size(
    harness: CoreHarness, reported: int
) -> None:
    task = _start(harness, _with_max_memory(16))
    after = _end(harness, task, _failure(FailureClass.OOM_HOST, memory=reported))
    assert present(after.spec).resources.memory == 8 * GIB


def test_a_flood_of_failures_does_not_inflate_the_task_or_its_events(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1))
    flood = (_failure(FailureClass.HARDWARE, placement=n, is_retried=True) for n in range(5_000))
    after = _end(harness, task, *flood, _failure(FailureClass.USER))
    assert len(harness.events(task)[-1].message) < 20_000
    assert len(after.runs[0].failures) < 100


def test_a_held_task_shows_the_action_of_its_log_rule(harness: CoreHarness) -> None:
    task, failure = _start(harness, make_spec(max_attempts=1)), _failure(FailureClass.IO)
    diagnosis = changed(present(failure.diagnosis), action="ask the storage team")
    after = _end(harness, task, changed(failure, diagnosis=diagnosis))
    assert present(after.held).remedy == "ask the storage team"
    assert "ask the storage team" in harness.events(task)[-1].message


def test_a_huge_message_does_not_inflate_the_task_or_its_events(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1))
    after = _end(harness, task, changed(_failure(FailureClass.USER), message="x" * 1_000_000))
    assert len(repr((after, harness.events(task)))) < 200_000
    assert after.runs[0].failures[0].message.endswith("more characters]")


def _mismatch(runtime: str, node: str = "n1") -> Failure:
    return _failure(FailureClass.DRIVER, diagnosis=None, runtime=runtime, node=node)


def test_a_driver_mismatch_is_rerouted_for_free_a_limited_number_of_times(
    harness: CoreHarness,
) -> None:
    spec = make_spec(resources=Resources(accelerators=Accelerators(count=1)), max_attempts=1)
    task = _start(harness, spec)
    for i in range(FREE_ATTEMPTS_PER_NODE):
        after = _end(harness, task, _mismatch("cuda13", f"n{i}"))
        assert (after.state, after.attempts) == (TaskState.PENDING, 0)
        assert "(cuda13). This costs no attempt" in harness.events(task)[-1].message
        (request,) = resource_requests(present(_reassign(harness).task.spec))
        assert "cuda_major>=13" in request.requires
    assert _end(harness, task, _mismatch("cuda13")).state is TaskState.HELD


def test_a_task_that_no_driver_can_run_fails(harness: CoreHarness) -> None:
    harness.connect(classes=CLASSES)
    task = harness.submit(_with_gpu(count=1))
    harness.place()
    after = _end(harness, task, _mismatch("cuda14"))
    assert after.state is TaskState.FAILED
    assert "no node that the task may use runs cuda14" in after.message
    assert present(after.spec).resources.accelerators.runtime == "cuda14", "a retry waits for one"


def test_a_task_that_has_run_waits_for_its_driver(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1))
    _end(harness, task, _failure(FailureClass.HANG), started_ms=task.created_ms)
    _reassign(harness)
    assert _end(harness, task, _mismatch("cuda14")).state is TaskState.PENDING


def test_a_driver_mismatch_restricts_only_its_variant(harness: CoreHarness) -> None:
    after = _end(harness, _start(harness, _with_variants()), _mismatch("rocm"))
    assert after.state is TaskState.PENDING
    requires = [each.requires for each in resource_requests(present(after.spec))]
    assert requires == [("device_runtime==rocm",), (), ()]


@pytest.mark.parametrize(
    ("stated", "reported", "kept"),
    [
        ("any", "cuda13", "any"),
        ("cuda13", "rocm", "cuda13"),
        ("cuda13", "cuda", "cuda13"),
        ("cuda13", "cuda9", "cuda13"),
        ("cuda13", "cuda13-compat", "cuda13"),
        ("cuda12", "cuda13", "cuda13"),
    ],
)
def test_a_region_can_only_narrow_a_stated_runtime(
    harness: CoreHarness, stated: str, reported: str, kept: str
) -> None:
    after = _end(harness, _start(harness, _with_gpu(count=1, runtime=stated)), _mismatch(reported))
    assert present(after.spec).resources.accelerators.runtime == kept
    assert after.state is (TaskState.FAILED if kept == stated else TaskState.PENDING)


def test_a_driver_mismatch_does_not_discard_a_late_checkpoint(harness: CoreHarness) -> None:
    task = _start(harness, _with_gpu(count=1))
    token = Token(task.epoch, 1)
    harness.end(task, Outcome.LOST)
    _reassign(harness)
    after = _end(harness, task, _mismatch("cuda13"))
    ref = CheckpointRef(step=1, manifest="ab" * 32, size=1, token=token, committed_ms=1)
    late = RunUpdate(
        task=str(task.name), token=token, revision=99, state=RunState.RUNNING, checkpoint=ref
    )
    assert accept_late_checkpoint(after, "eu", late, after.updated_ms).checkpoint == ref
