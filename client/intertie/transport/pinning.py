"""Bootstrap trust in a server from the hash (pin) of its root's public key.

The client fetches the join port's certificate chain without verification and finds the pinned root
in it. It then opens a new channel that is verified against that root. No request is sent before
that.
"""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.authority import is_issued_by, root_pin, trust_domain_of
from intertie.transport.connection_errors import CLOSED_IN_HANDSHAKE, connection_cause
from intertie.transport.proxy import Proxy, proxy_for

TIMEOUT_S, RETRY_S = 20.0, 2.0
T = TypeVar("T")
_DER = 2
"""`_ssl.ENCODING_DER`."""


@dataclass(frozen=True, slots=True)
class PinnedRoot:
    """A root certificate that matches the pin, and its trust domain."""

    root_pem: bytes
    trust_domain: str


async def fetch_pinned(target: str, pin: str) -> PinnedRoot:
    """Fetch the certificate chain of `host:port` and return the pinned root.

    Raises:
        IntertieError: UNREACHABLE, or IDENTITY_INVALID if the server has a different root.
    """
    return (await asyncio.to_thread(fetch_pinned_from, [target], pin))[1]


def fetch_pinned_from(targets: Sequence[str], pin: str) -> tuple[str, PinnedRoot]:
    """Like `fetch_pinned`, but block, and also return the target that answered."""

    def fetch(target: str) -> tuple[str, PinnedRoot]:
        return target, find_pinned_root(_chain(*split_target(target), TIMEOUT_S), pin, target)

    return try_endpoints(targets, fetch)


def try_endpoints(endpoints: Sequence[str], call: Callable[[str], T]) -> T:
    """Call the endpoints in turn until one is reachable, repeating that for `RETRY_S`.

    Only the leader serves the join port, and a load balancer may pick a standby.
    """
    clock = SystemClock()
    until_ns = clock.now().boot_ns + RETRY_S * 1e9
    while True:
        for endpoint in endpoints:
            try:
                return call(endpoint)
            except IntertieError as exc:
                is_last = endpoint == endpoints[-1] and clock.now().boot_ns >= until_ns
                if is_last or exc.reason is not Reason.UNREACHABLE:
                    raise
        time.sleep(RETRY_S / 20)


def find_pinned_root(chain: list[x509.Certificate], pin: str, target: str) -> PinnedRoot:
    """Return the self-signed root in `chain` that matches the pin. Raises IDENTITY_INVALID."""
    for cert in chain:
        # The pin covers only the key. Without the self-signature, anyone could put that key into
        # a certificate with a trust domain of their choice.
        if root_pin(cert) != pin or not is_issued_by(cert, cert):
            continue
        trust_domain = trust_domain_of(cert)
        if trust_domain is None:
            raise _untrusted_error(target, "its root has no trust domain")
        return PinnedRoot(cert.public_bytes(serialization.Encoding.PEM), trust_domain)
    raise _untrusted_error(target, "its root does not match the token")


def split_target(target: str) -> tuple[str, int]:
    """Split `host:port` or `[address]:port` into host and port.

    Raises:
        IntertieError: INVALID_FIELD if the target has another form.
    """
    host, colon, port = target.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isdigit() or not 0 < int(port) < 65_536:
        raise invalid("endpoint", f"{target[:120]!r} is not host:port.")
    return host, int(port)


def _chain(host: str, port: int, timeout_s: float) -> list[x509.Certificate]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the caller verifies the pin
    context.set_alpn_protocols(["h2"])
    proxy = proxy_for(f"{host}:{port}")
    # The steps are named as gRPC names them, for `connection_cause`.
    step = "failed to connect to remote host"
    try:
        with _connect(host, port, proxy, timeout_s) as plain:
            step = "failed to connect to all addresses"
            with context.wrap_socket(plain) as secure:
                return [x509.load_der_x509_certificate(der) for der in unverified_chain(secure)]
    except (OSError, ValueError) as exc:
        if proxy is not None:
            raise proxy.unreachable(f"{host}:{port}", str(exc)) from exc
        cause = connection_cause(f"{step}: {exc}")
        if cause is None or cause is CLOSED_IN_HANDSHAKE:  # No certificate was involved yet.
            raise error(Reason.UNREACHABLE, f"Cannot reach {host}:{port}: {exc}.") from exc
        message = f"Cannot reach {host}:{port}: {cause.description}."
        raise error(Reason.UNREACHABLE, message, remedy=cause.remedy) from exc


def _connect(host: str, port: int, proxy: Proxy | None, timeout_s: float) -> socket.socket:
    if proxy is None:
        return socket.create_connection((host, port), timeout=timeout_s)
    return proxy.connect(host, port, timeout_s)


def unverified_chain(secure: ssl.SSLSocket | ssl.SSLObject) -> list[bytes]:
    """Return the certificates that the peer has sent, leaf first, as DER."""
    # This method is public since Python 3.13. Before that it is on the inner object, where pip and
    # truststore also use it.
    public: Any = getattr(secure, "get_unverified_chain", None)
    if public is not None:
        return cast(list[bytes], public())
    inner: Any = secure._sslobj  # type: ignore[union-attr]  # noqa: SLF001 - see above
    return [cert.public_bytes(_DER) for cert in inner.get_unverified_chain() or ()]


def _untrusted_error(target: str, why: str) -> IntertieError:
    return error(
        Reason.IDENTITY_INVALID,
        f"{target} is not trusted: {why}.",
        remedy=(
            "Use the --endpoint printed with the token: nodes join at their region, all others at "
            "the federation. If the endpoint is correct, the connection may be intercepted."
        ),
    )
