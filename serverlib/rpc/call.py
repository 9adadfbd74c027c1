"""Per-call state for the server layers, and context variables for handlers."""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

import grpc.aio

from intertie.base.interfaces import Now
from intertie.errors import IntertieError
from intertie.identity.identity import ANONYMOUS, Identity
from intertie.model.run_identity import CallingRun

Context = grpc.aio.ServicerContext[Any, Any]

_caller: ContextVar[Identity] = ContextVar("intertie_caller")
_forwarder_jurisdiction: ContextVar[str | None] = ContextVar("intertie_passed_by", default=None)
_ahead_ms: ContextVar[int | None] = ContextVar("intertie_ahead_ms", default=None)


def caller() -> Identity:
    """Return the authenticated identity of the current call."""
    identity = _caller.get(None)
    assert identity is not None, "caller() outside of a call"
    return identity


def calling_run() -> CallingRun | None:
    """Return the run that makes the current call, or None, also outside of a call."""
    return _caller.get(ANONYMOUS).run


def set_caller(identity: Identity) -> None:
    """Set the caller for the current call's task."""
    _caller.set(identity)


def forwarder_jurisdiction() -> str | None:
    """Return the jurisdiction of the replica that forwarded this call, or None for a direct call.

    It is empty if the replica declares no jurisdiction. The whole response passes through there.
    """
    return _forwarder_jurisdiction.get()


def set_forwarder_jurisdiction(jurisdiction: str) -> None:
    """Set the jurisdiction of the replica that forwarded this call."""
    _forwarder_jurisdiction.set(jurisdiction)


def clock_ahead_ms() -> int | None:
    """Return how far the caller's clock was ahead of this one, or None if it sent no time.

    Network delay makes the caller's clock appear to be behind.
    """
    return _ahead_ms.get()


def set_clock_ahead_ms(ahead_ms: int) -> None:
    """Set the clock difference for the current call's task."""
    _ahead_ms.set(ahead_ms)


@dataclass(slots=True, eq=False)
class Call:
    """The state of one call on the server.

    `peer` is the identity on the connection. `identity` is the original caller, which differs from
    `peer` only when a replica forwards the call. `request` is None for client streams.
    `abort_error` is set when the server ends the call from outside its handler.
    `refusal_delay_s` is set by a layer that wants its refusal to be sent late.
    `release_slot` lets the caller's next call start.
    """

    method: str
    streaming: bool
    context: Context
    request: object | None
    arrived: Now
    peer: Identity = ANONYMOUS
    identity: Identity = ANONYMOUS
    abort_error: IntertieError | None = None
    refusal_delay_s: float = 0.0
    release_slot: Callable[[], None] = lambda: None
    task: asyncio.Task[Any] | None = field(default=None, repr=False)
