"""Authenticate the peer by its certificate, on every call and every stream message.

Only a federation replica may forward a call for a client, whose identity it passes in metadata. If
the peer sends its time, the layer also checks for clock skew.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import cast

from intertie.base.interfaces import Clock
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import ANONYMOUS, Identity
from intertie.identity.profile import MAX_SKEW_MS
from intertie.identity.spiffe import Role, parse
from intertie.transport.metadata import CLOCK_KEY
from intertie.transport.versions import negotiate
from serverlib.identity.clock_trust import ClockTrust
from serverlib.identity.issuers import TrustAnchors
from serverlib.identity.peer_check import CACHED_LEAVES, PeerCheck, clock_skew_error
from serverlib.rpc.call import (
    Call,
    set_caller,
    set_clock_ahead_ms,
    set_forwarder_jurisdiction,
)
from serverlib.rpc.local import LocalContext

Pairs = Iterable[tuple[str, str | bytes]]
_CLOCK_VALUE = re.compile(r"([0-9]{1,15})(?:;protocol=([0-9]{1,9})-([0-9]{1,9}))?")


ON_BEHALF_KEY = "intertie-on-behalf-of"
"""Request metadata of a forwarded call: the original caller's SPIFFE ID."""


SERIAL_KEY = "intertie-serial"
"""Request metadata of a forwarded call: the serial of the original caller's certificate."""

EXPIRY_KEY = "intertie-expires-ms"
"""Request metadata of a forwarded call: when the original caller's certificate expires, in UTC."""

LOCATION_KEY = "intertie-caller-location"
"""Request metadata of a forwarded call: the location in the original caller's certificate."""

JURISDICTION_KEY = "intertie-place"
"""Request metadata of a forwarded call: the forwarding replica's jurisdiction."""


class IdentityLayer:
    """Sets `call.peer`, `call.identity` and `caller()`, and reports peer clocks to `ClockTrust`."""

    def __init__(
        self,
        check: PeerCheck,
        anchors: Callable[[], TrustAnchors],
        clock: Clock,
        clock_trust: ClockTrust,
    ) -> None:
        self._check = check
        self._anchors = anchors
        self._is_accepted = lru_cache(maxsize=CACHED_LEAVES)(TrustAnchors.accept)
        self._clock = clock
        self._clock_trust = clock_trust

    def enter(self, call: Call) -> None:
        """Reject a peer whose identity is not currently valid."""
        call.peer = self._peer(call)
        call.identity = call.peer
        # The type stubs declare a mapping, but grpc.aio returns a tuple of pairs.
        pairs = tuple(cast(Pairs, call.context.invocation_metadata() or ()))
        for key, value in pairs:
            if key == CLOCK_KEY:
                self._check_client(call, str(value))
        metadata = {key: str(value) for key, value in pairs}
        if ON_BEHALF_KEY in metadata:
            call.identity = self._principal(call, metadata)
            set_forwarder_jurisdiction(metadata.get(JURISDICTION_KEY, ""))
        set_caller(call.identity)

    def message(self, call: Call) -> None:
        """Check for an expiry or a ban since the stream was opened."""
        now = self._clock.now()
        self._check.check_stream(call.peer, now)
        if call.identity is not call.peer:
            self._check.check_stream(call.identity, now)

    def leave(self, call: Call, code: str) -> None:
        """Do nothing. The context variables end with the call's task."""

    def _peer(self, call: Call) -> Identity:
        context: object = call.context
        if isinstance(context, LocalContext):
            self._check.revalidate(context.identity, call.arrived)
            return context.identity
        properties = call.context.auth_context()
        pem = _first(properties.get("x509_pem_cert"))
        if pem is None:
            return ANONYMOUS
        peer = self._check(pem, call.arrived)
        chain_pem = pem + (_first(properties.get("x509_pem_cert_chain")) or b"")
        if not self._is_accepted(self._anchors(), peer.region, chain_pem):
            owner = f"region {peer.region}" if peer.region else "the federation"
            raise error(
                Reason.IDENTITY_INVALID,
                f"The certificate of {peer} was not issued by the CA of {owner}.",
                remedy="Join again, or have that CA issue it (intertie admin ca issue).",
            )
        return peer

    def _check_client(self, call: Call, value: str) -> None:
        """Refuse a client with another protocol or a wrong clock."""
        found = _CLOCK_VALUE.fullmatch(value)
        if found is None:
            raise invalid(CLOCK_KEY, "this metadata must have the form UTC_MS;protocol=MIN-MAX.")
        utc_ms, lowest, highest = map(int, found.groups(default="1"))
        negotiate("The caller", lowest, highest)
        ahead_ms = utc_ms - call.arrived.utc_ms
        if call.peer is not ANONYMOUS:
            self._clock_trust.observe(str(call.peer), ahead_ms, call.arrived)
        if abs(ahead_ms) > MAX_SKEW_MS:
            raise clock_skew_error(ahead_ms, f"The clock of {call.peer} is")
        set_clock_ahead_ms(ahead_ms)

    def _principal(self, call: Call, metadata: Mapping[str, str]) -> Identity:
        text = metadata[ON_BEHALF_KEY]
        if call.peer.role is not Role.FEDERATION:
            raise error(
                Reason.PERMISSION_DENIED,
                f"{call.peer} may not act for {text[:200]}.",
                remedy="Call under your own identity.",
            )
        principal = Identity.of(
            parse(text, self._check.federation),
            serial=metadata.get(SERIAL_KEY, ""),
            not_before_ms=call.peer.not_before_ms,
            not_after_ms=int(metadata.get(EXPIRY_KEY, call.peer.not_after_ms)),
            location=metadata.get(LOCATION_KEY, ""),
        )
        self._check.revalidate(principal, call.arrived)
        return principal


def _first(values: Iterable[bytes] | None) -> bytes | None:
    return next(iter(values), None) if values is not None else None
