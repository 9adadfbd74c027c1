"""Sign and verify capabilities. Every call to a gateway needs one, besides a certificate.

A capability is a DSSE envelope over JSON, signed with the key that also signs grants.
"""

import re
from collections.abc import Callable, Container, Mapping
from contextvars import ContextVar
from dataclasses import replace
from functools import lru_cache
from typing import cast

import msgspec

from intertie.base.interfaces import Clock
from intertie.billing.metering.dsse import StatementKey, StatementSigner, open_envelope
from intertie.errors import IntertieError, Reason, error
from intertie.identity.spiffe import Role
from intertie.model.gateway import Capability, Scope
from intertie.model.names import PROJECT
from intertie.transport.metadata import CAPABILITY_KEY
from intertie.wire.strictness import unknown_error
from serverlib.rpc.call import Call, set_caller
from serverlib.rpc.layers.authorization import denied, denied_to_run
from serverlib.rpc.layers.identity import Pairs
from serverlib.rpc.methods import RUN_GATEWAY_METHODS

PAYLOAD_TYPE = "application/vnd.intertie.capability+json"
_OWN_RESOURCE = re.compile(rf"projects/{PROJECT.pattern}(/tasks/[^/]+)?")
"""A shorter resource, such as `projects`, would cover the tasks of the region's partners."""

_current: ContextVar[Capability] = ContextVar("intertie_capability")


def capability() -> Capability:
    """Return the verified capability of the current call to a gateway."""
    return _current.get()


def sign_capability(value: Capability, signer: StatementSigner) -> bytes:
    """Return a capability as a signed envelope."""
    return signer.sign(PAYLOAD_TYPE, msgspec.json.encode(value))


class CapabilityLayer:
    """Requires a capability for this region, caller and method, and for the request's resource.

    The resource is the request's `name` or `parent`. It must be the capability's resource or lie
    below it.

    Args:
        region: ID of this region.
        keys: Returns the federation's public keys.
        scopes: The scopes that permit each method. Only health checks and reflection need none.
        clock: For the expiry.
    """

    def __init__(
        self,
        region: str,
        keys: Callable[[], tuple[StatementKey, ...]],
        scopes: Mapping[str, Container[Scope]],
        clock: Clock,
    ) -> None:
        self._region = region
        self._keys = keys
        self._scopes = scopes
        self._clock = clock

    def enter(self, call: Call) -> None:
        """Reject a call without a matching capability."""
        if call.method.startswith("/grpc."):
            return
        envelope = dict(cast(Pairs, call.context.invocation_metadata() or ())).get(CAPABILITY_KEY)
        if not isinstance(envelope, bytes):
            raise denied(f"{call.method} needs a capability from TaskService.IssueCapability.")
        granted = _verify(envelope, self._keys())
        # The peer, not the identity: a replica may not forward calls to a gateway.
        if call.identity is not call.peer or granted.subject != str(call.peer):
            raise denied(f"The capability was not issued to {call.peer}.")
        if granted.region != self._region:
            raise denied(f"The capability is for region {granted.region}, not {self._region}.")
        if not _OWN_RESOURCE.fullmatch(granted.resource):
            raise denied("A gateway serves only the projects of the region's own federation.")
        if granted.scope not in self._scopes.get(call.method, ()):
            raise denied(f"A capability of scope {granted.scope} does not permit {call.method}.")
        for field in ("name", "parent"):
            name = getattr(call.request, field, None)
            if name is not None and not f"{name}/".startswith(f"{granted.resource}/"):
                raise denied(f"The capability is for {granted.resource}, not {name[:200]!r}.")
        if granted.run is not None:
            if call.method not in RUN_GATEWAY_METHODS:
                raise denied_to_run(f"call {call.method}")
            project = granted.project
            set_caller(replace(call.peer, role=Role.PROJECT, project=project, run=granted.run))
        _current.set(granted)
        self._check_expiry(granted)

    def message(self, call: Call) -> None:
        """Reject an expired capability. Clients then get a new one and resume."""
        granted = _current.get(None)
        # A command, a function call or a connection cannot resume.
        if granted is not None and granted.scope not in (Scope.EXEC, Scope.CALL, Scope.LINK):
            self._check_expiry(granted)

    def _check_expiry(self, granted: Capability) -> None:
        if self._clock.now().utc_ms >= granted.expires_ms:
            raise error(
                Reason.STREAM_EXPIRED, "The capability has expired.", remedy="Request a new one."
            )

    def leave(self, call: Call, code: str) -> None:
        """Do nothing. The context variable ends with the call's task."""


@lru_cache(maxsize=256)  # Most capabilities are used once, and then only take up memory.
def _verify(envelope: bytes, keys: tuple[StatementKey, ...]) -> Capability:
    try:
        return msgspec.json.decode(open_envelope(envelope, PAYLOAD_TYPE, keys), type=Capability)
    except msgspec.ValidationError as exc:  # A newer federation may have restricted it.
        raise unknown_error("capability", str(exc)) from None
    except IntertieError, msgspec.DecodeError:
        raise denied("The capability was not signed by this region's federation.") from None
