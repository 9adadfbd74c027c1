"""Converter for session messages: an envelope with a oneof, and one value class per member."""

from collections.abc import Callable, Mapping
from typing import Any, cast

from google.protobuf.message import Message

from intertie.base.logs import logger
from intertie.base.partial import known_part
from intertie.errors import IntertieError, Reason, invalid
from intertie.wire.mapping import Mapper, mapper
from intertie.wire.strictness import check_known, is_unknown_kind

_STAND_ALONE = frozenset(
    {
        *("assign", "offer_request", "grant_renewal", "change_run", "copy_request", "run_update"),
        *("service_routes", "start_run", "prepare_run", "stop_run"),
    }
)
"""The members that concern single tasks, and so are refused alone. Others end the session.

A region must not go on without a ban or a policy. An inventory that lacks a run would have it
started again, and the acknowledgement of a later usage sample would cover a refused one.
"""

_log = logger(__name__)


class OneOf[M, P: Message]:
    """Converts between the values of a union and an envelope whose only oneof is `message`."""

    __slots__ = ("_by_field", "_by_type", "_envelope")

    def __init__(self, envelope: type[P], members: Mapping[str, type[Any]]) -> None:
        fields = envelope.DESCRIPTOR.oneofs_by_name["message"].fields
        assert {field.name for field in fields} == set(members), envelope.DESCRIPTOR.full_name
        assert len(fields) == len(envelope.DESCRIPTOR.fields), envelope.DESCRIPTOR.full_name
        self._envelope = envelope
        self._by_field: dict[str, Mapper[Any, Any]] = {
            name: mapper(model, type(getattr(envelope(), name))) for name, model in members.items()
        }
        self._by_type = {m.model: (name, m) for name, m in self._by_field.items()}

    @property
    def mappers(self) -> Mapping[str, Mapper[Any, Any]]:
        """The mapper of each member."""
        return self._by_field

    def to_pb(self, value: M) -> P:
        """Wrap a value in an envelope."""
        name, inner = self._by_type[type(value)]
        envelope = self._envelope()
        member = getattr(envelope, name)
        member.SetInParent()
        inner.fill(value, member)
        return envelope

    def from_pb(self, envelope: P) -> M:
        """Unwrap an envelope that must have a known member.

        Raises:
            IntertieError: INVALID_FIELD, or UNKNOWN_FIELD for an unknown part that is strict.
        """
        name = envelope.WhichOneof("message")
        if name is None:
            raise invalid("message", "is empty or of an unknown kind")
        member = getattr(envelope, name)
        check_known(member, name)
        return cast(M, self._by_field[name].from_pb(member, name))

    def known_part(self, envelope: P) -> M:
        """Unwrap a refused member, to answer it. The result must not be stored."""
        name = envelope.WhichOneof("message")
        assert name is not None, "only a known member is refused"
        return cast(M, known_part(self._by_field[name].from_pb(getattr(envelope, name), name)))

    def receive(
        self, envelope: P, on_refused: Callable[[P, IntertieError], None] | None = None
    ) -> M | None:
        """Unwrap an envelope of a running session. Return None if it is skipped or refused alone.

        Args:
            envelope: Its member is skipped if it is of a newer version.
            on_refused: Can answer a member that has an unknown strict part.

        Raises:
            IntertieError: The session must end.
        """
        name = envelope.WhichOneof("message")
        if name is None and is_unknown_kind(envelope):
            _log.debug("skipped a message of an unknown kind")
            return None
        try:
            return self.from_pb(envelope)
        except IntertieError as exc:
            if exc.reason is not Reason.UNKNOWN_FIELD:
                raise
            if on_refused is not None:
                on_refused(envelope, exc)
            if name not in _STAND_ALONE:
                raise
            task = getattr(getattr(envelope, name), "task", "")
            _log.error("refused a message of a newer version", task=task[:200], error=str(exc))
            return None
