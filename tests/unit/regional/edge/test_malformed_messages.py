"""No value in a partner's message causes an error in the core, which all federations share.

Each case changes one field of a valid message, and then lets both federations' runs go on.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from intertie.api.federation.v1.session_pb2 import FederationMessage as Envelope
from intertie.api.federation.v1.session_service_pb2 import AttachResponse
from intertie.base.codec import encode_body
from intertie.base.values import changed
from intertie.billing.metering.grant import sign_grants
from intertie.errors import IntertieError
from intertie.model.meters import METERS
from intertie.model.partners import Partner
from intertie.model.queueing import QueueInfo
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Gang,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.task import CheckpointOrigin, CheckpointRef, KeepSnapshots
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from regional.adapters.assignments import AssignmentVerifier
from regional.adapters.edge.translator import Translator
from regional.domain.effects import ToFederation, ToNode
from regional.domain.events import AddPartner, FederationConnected, FederationMessage, RenewalSent
from serverlib.model import federation_session as session
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Tick
from serverlib.wire.agent import scheduler_message_to_pb
from serverlib.wire.federation_session import (
    FROM_FEDERATION,
    federation_message_to_pb,
    region_message_to_pb,
)
from tests.support.clock import FakeClock
from tests.support.fakes.federation import FakeFederation
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, new_region, sent, task_name

SESSION = 900
TASK = task_name(1)
EPOCH = Epoch(1, 1)
TOKEN = Token(EPOCH, 1)
QUEUE = QueueInfo(project="vision")
SPEC = TaskSpec(
    run=RunSpec(command=("true",)),
    checkpoint=CheckpointSpec(interval=60_000),
    tolerance=Tolerance(interruptible=True),
)
PARTNER = FakeFederation(FakeClock())
EXTREMES: dict[int, tuple[object, ...]] = {
    FieldDescriptor.TYPE_INT32: (-(2**31), -1, 0, 2**31 - 1),
    FieldDescriptor.TYPE_INT64: (-(2**63), -(2**50), -1, 0, 2**50, 2**63 - 1),
    FieldDescriptor.TYPE_STRING: ("", "?\0/..", "é" * 70_000),
    FieldDescriptor.TYPE_BOOL: (False, True),
}


def assignment(task: str, **changes: Any) -> session.Assign:
    assign = PARTNER.assign("west", SPEC, task=task).assign
    return changed(assign, assignment=changed(assign.assignment, queue=QUEUE, **changes))


def offer(spec: TaskSpec) -> session.OfferRequest:
    requests = resource_requests(spec)
    return session.OfferRequest(id="o", resource_requests=requests, count=1, hold_ms=1, queue=QUEUE)


def signed_again(assign: session.Assign, grant_changes: dict[str, Any]) -> session.Assign:
    """A partner can sign whatever it sends."""
    wanted = assign.assignment
    fields = json.loads(VALID_GRANT) | {"epoch": str(wanted.epoch), "payer": wanted.payer}
    fields |= {"task": wanted.task.rpartition("/")[2], **grant_changes}
    body = json.dumps(fields, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    (signed,) = sign_grants([body.encode()], PARTNER.signer)
    return changed(assign, grant=signed.grant, proof=signed.proof, envelope=signed.envelope)


VALID_GRANT = assignment(TASK).grant
SHARE = Resources(accelerators=Accelerators(fraction=500))
CHECKPOINT = CheckpointRef(token=TOKEN, step=1, manifest="ab" * 32, size=1, committed_ms=1)
VALID: dict[str, session.FromFederation] = {
    "lease": session.LeaseGrant(
        seq=1, lease_ms=20_000, high_water=session.HighWater(generation=1, mark_ms=1, proof="p")
    ),
    "offer": offer(SPEC),
    "gang": offer(TaskSpec(run=SPEC.run, resources=gpu_spec(2).resources, gang=Gang(nodes=2))),
    "share": offer(TaskSpec(run=SPEC.run, resources=SHARE)),
    "assign": assignment(task_name(2)),
    "resume": assignment(
        task_name(2),
        checkpoint=CHECKPOINT,
        checkpoint_origin=CheckpointOrigin(task=task_name(2), run=1, region="other"),
    ),
    "resend": assignment(
        task_name(2), last_seen=session.LastSeenRun(token=TOKEN, accepted=True, nodes=("n1",))
    ),
    "prepare": assignment(task_name(2), preparation=1),
    "cancel": session.CancelRun(task=TASK, epoch=EPOCH, reason="r"),
    "evict": session.CancelRun(task=TASK, epoch=EPOCH, reason="r", evict=True, prepare_ms=1),
    "close": session.RunClosed(task=TASK, token=TOKEN),
    "renew": session.GrantRenewal(task=TASK, epoch=EPOCH, budget_ms=1),
    "change": session.ChangeRun(task=TASK, epoch=EPOCH, number=1, queue=QUEUE),
    "keep": KeepSnapshots(task=TASK, token=TOKEN, written_by=TOKEN, manifests=()),
    "move": session.StartMove(task=TASK, epoch=EPOCH),
    "stop": session.StopPreparation(task=TASK, epoch=EPOCH, number=1),
    "inventory": session.InventoryRequest(id=1),
    "resync": session.ResyncDone(inventory_id=1),
}


def variations(root: Message, message: Message, path: str) -> Iterator[tuple[str, bytes]]:
    """Yield the serialized `root` with one field of `message` or below set to an extreme."""
    field: Any
    for field in message.DESCRIPTOR.fields:
        name = f"{path}.{field.name}"
        value = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            yield from map_variations(root, message, field, name)
            continue
        if field.message_type is not None:
            for inner in value if field.is_repeated else [value] * message.HasField(field.name):
                yield from variations(root, inner, name)
        original = message.SerializeToString()
        extremes = EXTREMES.get(field.type, ())
        if field.enum_type is not None:
            extremes = tuple(field.enum_type.values_by_number)
        for extreme in (None, *extremes):
            if extreme is None:
                message.ClearField(field.name)
            elif field.is_repeated:
                getattr(message, field.name).append(extreme)
            else:
                setattr(message, field.name, extreme)
            yield f"{name}={extreme!r:.30}", root.SerializeToString()
            message.ParseFromString(original)


def map_variations(
    root: Message, message: Message, field: FieldDescriptor, name: str
) -> Iterator[tuple[str, bytes]]:
    assert field.message_type is not None
    keys, values = (EXTREMES[each.type] for each in field.message_type.fields)
    entries = getattr(message, field.name)
    for key, value in product(keys, values):
        entries[key] = value
        yield f"{name}[{key!r:.30}]={value!r:.30}", root.SerializeToString()
        entries.clear()


def from_partner(region: Region, envelope: Envelope, **grant: Any) -> list[object]:
    """Pass a message along the path of `FederationClient`. An error there ends only the session."""
    verifier = AssignmentVerifier("west", lambda: [PARTNER.signer.key], "east")
    message = None
    with suppress(IntertieError):
        for each in Translator("east").incoming(AttachResponse(messages=[envelope])).messages:
            message = FROM_FEDERATION.receive(each)
    if isinstance(message, session.Assign):
        return region.handle(verifier.read(SESSION, signed_again(message, grant), 0))
    if message is None:
        return []
    return region.handle(FederationMessage(session_id=SESSION, message=message))


def live_through(envelope: Envelope, **grant: Any) -> None:
    region = new_region()
    region.connect_federation()
    for node in ("n1", "n2"):
        region.attach(node, capability=changed(CAPABILITY, devices=gpus(2)), machine=node)
    request: dict[str, Any] = {"correlation_id": 1, "request_id": "r", "request_digest": "d"}
    region.handle(AddPartner(partner=Partner(name="east", region="west"), **request))
    region.handle(FederationConnected(session_id=SESSION, replica="r", federation="east"))
    region.handle(RenewalSent(seq=1, sent_ns=region.now_ns, federation="east"))
    from_partner(region, federation_message_to_pb(VALID["lease"]))
    (guest,) = sent(from_partner(region, federation_message_to_pb(assignment(TASK))), StartRun)
    region.report_running(region.run(guest.task).node, guest)

    region.handle(RenewalSent(seq=1, sent_ns=region.now_ns, federation="east"))
    effects = from_partner(region, envelope, **grant)
    for start in sent(effects, StartRun):
        node = region.run(start.task).node
        effects += region.report_running(node, start) + region.sample(node, start, 1)
        effects += region.report_ended(node, start)
    _, own = region.assign(SPEC, TASK)
    assert sent(own, StartRun), "the owner's run starts"
    for _ in range(8):  # The last of them has to wait.
        effects += region.assign(SPEC)[1]
    node = region.run(guest.task).node
    effects += region.sample(node, guest, 1) + region.heartbeat(node)
    effects += region.report_ended(node, guest)
    region.advance_ms(15_000)
    for effect in effects + region.handle(Tick()):
        if isinstance(effect, ToFederation):
            region_message_to_pb(effect.message)
        elif isinstance(effect, ToNode):
            scheduler_message_to_pb(effect.message)
    for value in region.rows.values():
        encode_body(value)
    region.restart()


@pytest.mark.parametrize(
    "kind", [pytest.param(k, marks=() if k == "offer" else pytest.mark.heavy) for k in VALID]
)
def test_no_value_causes_an_error_in_the_core(kind: str) -> None:
    envelope = federation_message_to_pb(VALID[kind])
    member = getattr(envelope, envelope.WhichOneof("message"))
    changes = {data: change for change, data in variations(envelope, member, kind)}
    errors = []
    for data, change in changes.items():
        try:
            live_through(Envelope.FromString(data))
        except Exception as exc:  # noqa: BLE001 - one run lists them all
            errors.append(f"{change}: {exc!r:.100}")
    assert not errors, "\n".join(errors)


GRANT_CHANGES: list[dict[str, Any]] = [
    *(
        {name: value}
        for name in ("budget_ms", "assigned_ms", "nodes")
        for value in (-1, 1, 2**53 - 1)
    ),
    *({name: "é" * 70_000} for name in ("price_version", "policy_sha256")),
    *({"price_minutes": value} for value in ([-1], [0], [61], [1] * 70_000)),
    *(
        {"meters": [meter], "resources": [rate]}
        for meter in sorted(METERS)
        for rate in (-1, 0, 2**53 - 1)
    ),
]


@pytest.mark.heavy
def test_no_signed_grant_causes_an_error_in_the_core() -> None:
    errors = []
    for changes in GRANT_CHANGES:
        try:
            live_through(federation_message_to_pb(VALID["assign"]), **changes)
        except Exception as exc:  # noqa: BLE001 - one run lists them all
            errors.append(f"{changes!r:.100}: {exc!r:.100}")
    assert not errors, "\n".join(errors)
