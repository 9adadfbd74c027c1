"""Mappers reject invalid values, and their errors name the field."""

import pytest
from google.protobuf.duration_pb2 import Duration

from intertie.api.federation.v1 import session_pb2, states_pb2, task_pb2, task_spec_pb2
from intertie.base.values import Value
from intertie.errors import CallerError, Reason
from intertie.model.pool import Device, NodeCapability
from intertie.model.spec import FileRef, Gang, Kind, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import TaskState
from intertie.model.task import Task, TaskEvent
from intertie.wire.mapping import mapper
from intertie.wire.pool import CAPABILITY, capability_to_pb
from intertie.wire.tasks import event_from_pb, spec_from_pb, spec_to_pb, task_from_pb, task_to_pb
from serverlib.wire.federation_session import region_message_from_pb

ID = "2a-01890a5d-ac96-774b-bcce-b302099a8057"


def refused(message: task_spec_pb2.TaskSpec) -> tuple[str, str]:
    with pytest.raises(CallerError) as caught:
        spec_from_pb(message)
    assert caught.value.reason is Reason.INVALID_FIELD
    (violation,) = caught.value.fields
    return violation.field, violation.description


def test_a_spec_with_nothing_set_has_the_defaults_of_the_model() -> None:
    spec = spec_from_pb(task_spec_pb2.TaskSpec(run=task_spec_pb2.RunSpec()))
    assert spec == TaskSpec(run=RunSpec())
    assert spec.kind is Kind.GENERIC
    assert spec.tolerance.on_disconnect is None


def test_zero_in_a_spec_means_the_default_of_the_field() -> None:
    message = task_spec_pb2.TaskSpec(
        run=task_spec_pb2.RunSpec(files=[task_spec_pb2.FileRef(path="a")]),
        resources=task_spec_pb2.Resources(memory_bytes=5),
        gang=task_spec_pb2.Gang(),
    )
    spec = spec_from_pb(message)
    assert spec.resources == Resources(memory=5)
    assert spec.run.files == (FileRef(path="a", mode=0o644),)
    assert spec.gang == Gang(nodes=1)


def test_zero_and_false_are_preserved_outside_specs() -> None:
    node = NodeCapability(
        cpu=1,
        memory=1,
        disk=1,
        architecture="x",
        numa_nodes=0,
        devices=(Device(index=0, uuid="u", vendor="v", model="m", numa=0, healthy=False),),
    )
    assert CAPABILITY.from_pb(capability_to_pb(node)) == node


def test_an_explicit_zero_duration_is_not_the_default() -> None:
    spec = TaskSpec(run=RunSpec(), tolerance=Tolerance(move_after=0))
    assert spec_from_pb(spec_to_pb(spec)).tolerance.move_after == 0


def test_missing_required_message_is_reported() -> None:
    assert refused(task_spec_pb2.TaskSpec()) == ("run", "is required")


@pytest.mark.parametrize(
    ("duration", "text"),
    [
        (Duration(seconds=-1), "must not be negative"),
        (Duration(nanos=-1), "must not be negative"),
        (Duration(seconds=315_576_000_001), "out of range"),
        (Duration(nanos=1_000_000_000), "out of range"),
        (Duration(nanos=1), "whole milliseconds"),
    ],
)
def test_invalid_duration_is_rejected_with_its_path(duration: Duration, text: str) -> None:
    field, description = refused(
        task_spec_pb2.TaskSpec(run=task_spec_pb2.RunSpec(timeout=duration))
    )
    assert field == "run.timeout"
    assert text in description


def test_required_enum_cannot_be_unspecified() -> None:
    with pytest.raises(CallerError, match="after: is required"):
        event_from_pb(task_pb2.TaskEvent(task="t"))


def test_an_optional_state_that_is_unspecified_is_none() -> None:
    message = task_pb2.TaskEvent(after=states_pb2.TASK_STATE_PENDING)
    assert event_from_pb(message) == TaskEvent(
        task="", at_ms=0, before=None, after=TaskState.PENDING, reason="", actor=""
    )


def test_error_inside_a_list_includes_the_index() -> None:
    variant = task_spec_pb2.Variant(when=task_spec_pb2.VariantCondition())
    message = task_spec_pb2.TaskSpec(
        run=task_spec_pb2.RunSpec(variants=[variant, task_spec_pb2.Variant()])
    )
    assert refused(message)[0] == "run.variants[1].when"


def test_model_validation_error_uses_the_model_path() -> None:
    message = task_spec_pb2.TaskSpec(
        run=task_spec_pb2.RunSpec(),
        budget=task_spec_pb2.Budget(),
    )
    message.budget.total.currency_code = "euro"
    field, description = refused(message)
    assert field == "budget.total.currency"
    assert "'euro'" in description


def test_out_of_range_value_uses_the_model_path() -> None:
    spec = TaskSpec(run=RunSpec(files=(FileRef(path="a"), FileRef(path="b", mode=2**40))))
    with pytest.raises(CallerError) as caught:
        spec_to_pb(spec)
    assert caught.value.fields[0].field == "run.files[1].mode"


def test_lone_surrogate_cannot_be_encoded() -> None:
    with pytest.raises(CallerError, match=r"run\.env"):
        spec_to_pb(TaskSpec(run=RunSpec(env={"A": "\ud800"})))


def test_out_of_range_timestamp_is_rejected_in_both_directions() -> None:
    message = task_pb2.Task(name=f"projects/p1/tasks/{ID}", etag="1")
    message.create_time.seconds = 2**50
    with pytest.raises(CallerError, match=r"created_ms: .* out of range for a timestamp"):
        task_from_pb(message)
    with pytest.raises(CallerError, match=r"created_ms: .* out of range for a timestamp"):
        task_to_pb(Task(project="p1", id=ID, spec=None, created_ms=2**60))


@pytest.mark.parametrize(("name", "etag"), [("tasks/x", "1"), (f"projects/p1/tasks/{ID}", "x")])
def test_the_name_and_the_etag_of_a_task_are_checked(name: str, etag: str) -> None:
    with pytest.raises(CallerError) as caught:
        task_from_pb(task_pb2.Task(name=name, etag=etag))
    assert caught.value.fields[0].field in ("name", "etag")


def test_an_envelope_without_a_known_message_is_refused() -> None:
    with pytest.raises(CallerError, match="unknown kind"):
        region_message_from_pb(session_pb2.RegionMessage())


def test_error_path_starts_with_the_given_prefix() -> None:
    with pytest.raises(CallerError) as caught:
        spec_from_pb(task_spec_pb2.TaskSpec(), "requests[3].spec")
    assert caught.value.fields[0].field == "requests[3].spec.run"


def test_mapper_rejects_mismatched_names() -> None:
    class Other(Value, frozen=True):
        name: str

    with pytest.raises(AssertionError, match="is paired with"):
        mapper(Other, task_pb2.Task).from_pb(task_pb2.Task())


def test_mapper_rejects_unmatched_fields() -> None:
    class Weight(Value, frozen=True):
        name: str
        value: float
        unit: str = ""

    with pytest.raises(AssertionError, match="has none of"):
        mapper(Weight, task_pb2.Weight).from_pb(task_pb2.Weight())

    class Check(Value, frozen=True):
        name: str

    with pytest.raises(AssertionError, match="'have', 'need', 'passed'"):
        mapper(Check, task_pb2.Check).from_pb(task_pb2.Check())


@pytest.mark.parametrize("ms", [-1, 10**18])
def test_out_of_range_duration_cannot_be_encoded(ms: int) -> None:
    with pytest.raises(CallerError) as caught:
        spec_to_pb(TaskSpec(run=RunSpec(timeout=ms)))
    assert caught.value.fields[0].field == "run.timeout"
