"""The class of each message and enum, and what the converters do with a newer version's parts."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest
from google.protobuf import message_factory

from federation.adapters.assignments import spec_for_regions
from intertie.api.declared import IS_STRICT
from intertie.api.federation.v1 import task_service_pb2
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.formats.specfile import parse_spec
from intertie.formats.specwriter import format_spec
from intertie.model.lending import Lending, ProjectCap, Quantity
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.run_update import RunUpdate
from intertie.model.spec import FileRef, Priority, RunSpec, TaskSpec
from intertie.model.states import FailureClass, RunState
from intertie.model.telemetry import NodeTelemetry
from intertie.model.token import Epoch, Token
from intertie.model.validate import validate
from intertie.rules.residency.payload import without_payload
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import LENDING
from intertie.wire import strictness
from intertie.wire.canonical import encode_spec, read_spec
from intertie.wire.matching import FieldKind
from intertie.wire.payloads import decode_payload
from intertie.wire.reports import decode_report
from intertie.wire.strictness import check_known, is_strict
from intertie.wire.tasks import spec_from_pb, spec_to_pb
from serverlib.model.agent_session import AgentRunUpdate, Heartbeat
from serverlib.wire.agent import FROM_AGENT, FROM_SCHEDULER
from serverlib.wire.federation_session import FROM_FEDERATION, FROM_REGION
from tests.support.converters import all_converters
from tests.support.next_version import NEXT_FIELD, NEXT_VALUE, add_field, api_files, from_next

SPEC = TaskSpec(run=RunSpec(command=("true",), files=(FileRef(path="a", sha256="0" * 64),)))
TOKEN = Token(epoch=Epoch(1, 1), sub=1)
UPDATE = RunUpdate(task="t", token=TOKEN, revision=1, state=RunState.RUNNING)
IDLE = RunCondition(kind=ConditionKind.IDLE)


def refusal(call: Callable[[], object]) -> IntertieError:
    with pytest.raises(IntertieError) as raised:
        call()
    return raised.value


def roots() -> Iterator[Any]:
    """Yield the descriptor of every request and session message."""
    for file in api_files():
        for service in file.services_by_name.values():
            yield from (method.input_type for method in service.methods)
    for union in (FROM_REGION, FROM_FEDERATION, FROM_AGENT, FROM_SCHEDULER):
        yield from (mapper._message.DESCRIPTOR for mapper in union.mappers.values())


def nested(message: Any) -> Iterator[Any]:
    """Yield the parts of a message at any depth, each set to its empty value."""
    yield message
    for field in message.DESCRIPTOR.fields:
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            part = getattr(message, field.name)
            part = part.add() if field.is_repeated else part
            part.SetInParent()
            yield from nested(part)


def test_every_request_and_session_message_has_a_class() -> None:
    assert {descriptor.name for descriptor in roots()} <= IS_STRICT.keys()


def test_a_request_with_an_id_changes_something_and_so_is_strict() -> None:
    with_id = {each.name for each in roots() if "request_id" in each.fields_by_name}
    assert {name for name in with_id if not is_strict(name)} == {"CancelTaskRequest"}


@pytest.mark.parametrize(
    "name",
    [
        "CancelRun",
        "StopRun",
        "CancelTaskRequest",
        "LeaseRenew",
        "LeaseGrant",
        "AgentLease",
        "Heartbeat",
        "Offer",
        "OfferRequest",
        "RegionHello",
        "FederationHello",
        "AgentHello",
        "AgentWelcome",
        "Summary",
        "RunUpdate",
    ],
)
def test_no_new_field_at_any_depth_is_refused_in(name: str) -> None:
    descriptor = next(each for each in roots() if each.name == name)

    def everywhere(message: Any) -> None:
        for part in nested(message):
            if hasattr(part, "next_note"):
                add_field(part)

    check_known(from_next(message_factory.GetMessageClass(descriptor)(), everywhere))


def test_a_new_field_in_any_part_of_a_spec_is_refused() -> None:
    empty = spec_to_pb(SPEC)
    names = [part.DESCRIPTOR.full_name for part in nested(spec_to_pb(SPEC))]
    for index in (i for i, name in enumerate(names) if name.startswith("intertie.")):
        message = from_next(empty, lambda spec, i=index: add_field(list(nested(spec))[i]))  # type: ignore[misc] # a default binds the index
        with pytest.raises(IntertieError, match=f"unknown field number {NEXT_FIELD}"):
            check_known(message, "spec")


@pytest.mark.parametrize(
    ("edit", "text"),
    [
        (lambda spec: add_field(spec.residency), ".residency: has the unknown field number 1999"),
        (lambda spec: add_field(spec.run.files[0]), ".run.files[0]: has the unknown field"),
        (lambda spec: setattr(spec, "priority", NEXT_VALUE), ".priority: has the unknown value"),
    ],
)
def test_a_server_refuses_a_newer_spec_and_a_client_only_shows_it(edit: Any, text: str) -> None:
    message = from_next(spec_to_pb(SPEC), edit)
    refused = refusal(lambda: decode_payload(message.SerializeToString()))
    assert refused.reason is Reason.UNKNOWN_FIELD
    assert text in refused.message
    assert "upgrade" in refused.remedy

    spec = changed(spec_from_pb(message), name="again")
    assert json_of(spec)["run"]["command"] == ["true"]
    for write in (spec_to_pb, encode_spec, format_spec):
        with pytest.raises(IntertieError, match="Upgrade this client"):
            write(spec)


def test_the_payload_of_a_newer_spec_is_still_told_from_its_metadata() -> None:
    spec = spec_from_pb(from_next(spec_to_pb(SPEC), lambda message: add_field(message.run)))
    assert without_payload(spec).run.command != SPEC.run.command


def test_an_unknown_choice_is_no_default() -> None:
    message = from_next(spec_to_pb(SPEC), lambda spec: setattr(spec, "priority", NEXT_VALUE))
    spec = spec_from_pb(message)
    assert spec.priority not in list(Priority)
    assert (str(spec.priority), json_of(spec)["priority"]) == ("UNRECOGNIZED_999", NEXT_VALUE)


def test_a_nested_part_of_a_policy_is_not_written_back_unless_it_is_replaced() -> None:
    sent = LENDING.to_pb(Lending(caps=(ProjectCap(project="a", limit=Quantity(devices=1)),)))
    policy = LENDING.from_pb(from_next(sent, lambda message: add_field(message.caps[0].limit)))
    assert refusal(lambda: LENDING.to_pb(policy)).reason is Reason.VERSION_UNSUPPORTED
    assert LENDING.to_pb(changed(policy, caps=())) == LENDING.to_pb(Lending())


def test_an_unknown_field_in_a_map_entry_is_refused() -> None:
    entry = b"\x0a\x01k\x12\x01v\x18\x01"
    data = spec_to_pb(SPEC).SerializeToString() + b"\x1a" + bytes([len(entry)]) + entry
    assert refusal(lambda: decode_payload(data)).reason is Reason.UNKNOWN_FIELD


def test_a_canonical_spec_names_its_unknown_field() -> None:
    document = json.loads(encode_spec(SPEC))
    document["run"]["files"][0]["owner"] = "ann"
    refused = refusal(lambda: read_spec(msgspec.json.encode(document, order="sorted")))
    assert refused.reason is Reason.UNKNOWN_FIELD
    assert refused.fields[0].field == "spec.run.files[0].owner"


def test_a_change_is_refused_for_a_new_field_at_any_depth() -> None:
    request = task_service_pb2.RetryTaskRequest()
    changed_request = from_next(request, lambda message: add_field(message.limits.budget))
    assert refusal(lambda: check_known(changed_request)).fields[0].field == "limits.budget"


def test_unknown_descriptions_are_skipped_in_protobuf_and_in_json() -> None:
    sent = changed(UPDATE, conditions=(IDLE,))
    expected = changed(sent, failure_class=FailureClass.UNKNOWN)

    def describe(envelope: Any) -> None:
        envelope.run_update.conditions.add(kind=NEXT_VALUE)
        envelope.run_update.progress.step = NEXT_VALUE
        envelope.run_update.wait.reason = NEXT_VALUE
        envelope.run_update.failure_class = NEXT_VALUE

    assert FROM_REGION.receive(from_next(FROM_REGION.to_pb(sent), describe)) == expected
    report = msgspec.to_builtins(sent) | {"progress": {"step": "NEXT"}, "wait": {"reason": "NEXT"}}
    report |= {"conditions": [{"kind": "NEXT"}, {"kind": "IDLE"}], "failure_class": "NEXT", "x": 1}
    assert decode_report(msgspec.json.encode(report)) == expected
    with pytest.raises(msgspec.ValidationError, match="state"):
        decode_report(msgspec.json.encode(report | {"state": "NEXT"}))


def test_an_unknown_disk_problem_is_still_a_problem() -> None:
    envelope = FROM_AGENT.to_pb(Heartbeat(seq=1, telemetry=NodeTelemetry()))
    envelope.heartbeat.telemetry.MergeFrom(
        from_next(envelope.heartbeat.telemetry, lambda m: setattr(m, "disk_problem", NEXT_VALUE))
    )
    heartbeat = FROM_AGENT.receive(envelope)
    assert isinstance(heartbeat, Heartbeat)
    assert heartbeat.telemetry is not None
    assert heartbeat.telemetry.disk_problem is not None


@pytest.mark.parametrize("field", ["state", "outcome"])
def test_an_update_with_an_unknown_state_is_refused_alone(field: str) -> None:
    envelope = FROM_AGENT.to_pb(AgentRunUpdate(task="t", token=TOKEN, state=RunState.ENDED))
    envelope = from_next(envelope, lambda m: setattr(m.run_update, field, NEXT_VALUE))
    refused: list[IntertieError] = []
    assert FROM_AGENT.receive(envelope, lambda _, exc: refused.append(exc)) is None
    assert [exc.fields[0].field for exc in refused] == [f"run_update.{field}"]


def test_only_an_optional_part_can_be_skipped_for_its_description() -> None:
    """The reader of a condition returns None, which a required field could not hold."""
    matches = {each.model: each.matches for each in all_converters()}
    skippable = {
        model
        for model, fields in matches.items()
        for field in fields
        if field.kind is FieldKind.ENUM and not field.optional and field.descriptor.enum_type
        if strictness.DESCRIPTIVE_ENUMS.get(field.descriptor.enum_type.name, "kept") is None
    }
    assert RunCondition in skippable
    for field in (field for fields in matches.values() for field in fields):
        if field.inner in skippable:
            assert field.optional or field.kind is FieldKind.MESSAGES, field.descriptor.full_name


def test_annotations_reach_no_region_and_are_payload() -> None:
    annotated = changed(SPEC, annotations={"example.com/commit": "abc"})
    assert read_spec(encode_spec(annotated)) == spec_from_pb(spec_to_pb(annotated)) == annotated
    assert b"annotations" not in encode_spec(SPEC)
    assert encode_spec(spec_for_regions(annotated)) == encode_spec(SPEC)
    assert without_payload(annotated) == without_payload(SPEC)
    spec = parse_spec(b"run: {command: [a]}", "file", {"annotations.example.com/a": "b"})
    assert spec.annotations == {"example.com/a": "b"}


@pytest.mark.parametrize(
    ("allowed", "refused"),
    [
        ({f"k{n}": "" for n in range(64)}, {f"k{n}": "" for n in range(65)}),
        ({"k": "é" * 512}, {"k": "é" * 512 + "x"}),
        ({"a.b/c": ""}, {"a b": ""}),
    ],
)
def test_annotations_are_bounded(allowed: dict[str, str], refused: dict[str, str]) -> None:
    spec = TaskSpec(run=RunSpec(command=("true",)))
    validate(changed(spec, annotations=allowed))
    with pytest.raises(IntertieError, match="annotations"):
        validate(changed(spec, annotations=refused))
