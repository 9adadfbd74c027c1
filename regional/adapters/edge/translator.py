"""Apply the table of `fields` to protobuf messages.

For each type of message, a plan lists the fields that need work or lead to some. So the cost does
not depend on the other fields, and a chunk of a blob costs one lookup.
"""

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from intertie.api.declared_calls import PARTNER_CLASSES
from intertie.api.federation.v1.pool_overview_pb2 import DeviceHistory
from intertie.api.federation.v1.status_service_pb2 import StorageReport
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.partners import OWN_FEDERATION
from intertie.model.pool_overview import DEVICE_USE_STREAM, OVERVIEW_STREAM
from intertie.model.spec import TaskSpec
from intertie.model.storage import STORAGE_STREAM
from intertie.wire.tasks import spec_to_pb
from regional.adapters.edge import rules
from regional.adapters.edge.rules import (
    CLASSES,
    ENVELOPES,
    NAME_RULES,
    NodeNames,
    Rule,
    field_name,
    inner_type,
    is_map,
    needs_class,
    refusal,
)

REPORTS: Mapping[str, type[Message]] = {
    STORAGE_STREAM: StorageReport,
    DEVICE_USE_STREAM: DeviceHistory,
}
"""The streams of `ReadBytes` that answer a partner with a serialized message."""

RULES: Mapping[str, Rule] = {
    **{name: CLASSES[declared] for name, declared in PARTNER_CLASSES.items()},
    # Google's messages have no markers.
    **dict.fromkeys(("Any.type_url", "Any.value", "Money.currency_code"), Rule.HARMLESS),
    "Status.message": Rule.TEXT,
}
"""The rule of each `Message.field`. A partner's message with any other text is refused."""

Convert = Callable[[Rule, str, str], str | None]
"""Given a class, the field's name and a text, returns the new text, or None to leave it out."""
_Step = tuple[FieldDescriptor, str, Rule]
_NO_NODES = NodeNames()

_log = logger(__name__)


class Translator:
    """Translates the messages of one federation, which is a partner or `OWN_FEDERATION`.

    The names of the own federation do not change. They only must not be those of a partner.
    All methods raise INVALID_FIELD for a message that must not pass. An envelope of the session
    is left out instead, because the other tasks of that federation need the session.
    """

    def __init__(self, federation: str, nodes: NodeNames = _NO_NODES) -> None:
        self.federation = federation
        self._is_partner = federation != OWN_FEDERATION
        self._incoming: Convert = rules.check_own
        self._outgoing: Convert = rules.check_own
        if self._is_partner:
            self._incoming = partial(rules.from_partner, federation, nodes)
            self._outgoing = partial(rules.to_partner, federation, nodes)

    def incoming[M: Message](self, message: M) -> M:
        """Give a received message the region's names, in place, and return it."""
        self._apply(message, self._incoming)
        return message

    def outgoing[M: Message](self, message: M) -> M:
        """Return a message with the federation's names. The caller may use its own again."""
        if not _plan(message.DESCRIPTOR, self._is_partner):
            return message
        translated = type(message)()
        translated.CopyFrom(message)
        self._apply(translated, self._outgoing)
        return translated

    def report(self, stream: str, data: bytes) -> bytes:
        """Return the answer to a `ReadBytes` of some stream, with the federation's names."""
        if self._is_partner and stream == OVERVIEW_STREAM:
            raise refusal("stream", "only the region's own federation gets its overview")
        if self._is_partner and stream in REPORTS:
            return self.outgoing(REPORTS[stream].FromString(data)).SerializeToString()
        return data

    def check_spec(self, spec: TaskSpec) -> None:
        """Check that a partner's spec has no refused or unclassified field."""
        if self._is_partner:
            self.incoming(spec_to_pb(spec))

    def _apply(self, message: Message, convert: Convert) -> None:
        plan = _plan(message.DESCRIPTOR, self._is_partner)
        if message.DESCRIPTOR.name in ENVELOPES:
            member = message.WhichOneof("message")
            steps = [plan[member]] if member in plan else []
        else:
            steps = list(plan.values())
        for field, name, rule in steps:
            if rule is Rule.WITHHELD:
                message.ClearField(field.name)
            elif rule is Rule.REFUSED:
                if any(each == field for each, _ in message.ListFields()):
                    raise refusal(name, "only the region's own federation may use it")
            elif rule in (Rule.HARMLESS, Rule.REQUIRED):
                self._apply_below(message, field, name, rule, convert)
            else:
                _convert_field(message, field, partial(convert, rule, name))

    def _apply_below(
        self, message: Message, field: FieldDescriptor, name: str, rule: Rule, convert: Convert
    ) -> None:
        value = getattr(message, field.name)
        if not field.is_repeated:
            if message.HasField(field.name):
                self._apply(value, convert)
            elif rule is Rule.REQUIRED:
                raise refusal(name, "is missing")
        elif field.message_type is not None and field.message_type.name in ENVELOPES:
            left_out = [i for i, each in enumerate(value) if not self._passes(each, convert)]
            for index in reversed(left_out):
                del value[index]
        else:
            for each in value.values() if is_map(field) else value:
                self._apply(each, convert)

    def _passes(self, envelope: Message, convert: Convert) -> bool:
        member = envelope.WhichOneof("message")
        try:
            self._apply(envelope, convert)
        except IntertieError as exc:
            _log.error("refused a message", partner=self.federation, kind=member, error=exc.message)
            return False
        return bool(envelope.WhichOneof("message") == member)


@cache
def _plan(descriptor: Descriptor, is_partner: bool) -> Mapping[str, _Step]:
    """Return the fields that need work, by name. No message of the protocol contains itself."""
    plan = {}
    for field in descriptor.fields:
        name = field_name(field)
        rule = RULES.get(name, Rule.REFUSED if needs_class(field) else Rule.HARMLESS)
        if not is_partner and rule not in NAME_RULES:
            rule = Rule.HARMLESS
        inner = inner_type(field)
        if rule is not Rule.HARMLESS or (inner is not None and _plan(inner, is_partner)):
            plan[field.name] = (field, name, rule)
    return plan


def _convert_field(
    message: Message, field: FieldDescriptor, convert: Callable[[str], str | None]
) -> None:
    """Convert a text, each text of a list, or each key of a map."""
    value: Any = getattr(message, field.name)
    if not field.is_repeated:
        if (text := convert(value)) != value:
            setattr(message, field.name, text or "")
    elif is_map(field):
        entries = {convert(key): value[key] for key in value}
        value.clear()
        value.update({key: each for key, each in entries.items() if key is not None})
    elif value:
        value[:] = [text for text in map(convert, value) if text is not None]
