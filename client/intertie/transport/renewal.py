"""Renew a certificate with a new key, between half and two thirds of its lifetime.

Renewal only rewrites the identity files. Servers use the new certificate from the next handshake,
and `Channels` reconnect.

A process that holds its own CA issues by its own clock, which may be wrong after a boot. Until a
peer confirms the clock, only an expired certificate is renewed. The new certificate keeps the old
start time, so peers accept it even if the clock is ahead. Normal renewal resumes afterwards.
A certificate from the future is replaced at once, because a wrong clock has issued it.
"""

import asyncio
import fcntl
import os
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace

from cryptography import x509

from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.identity.authority import Authority, region_trust_pem, root_pin
from intertie.identity.files import open_lock_file
from intertie.identity.issue import Issued, create_csr, issue, public_key_of_csr
from intertie.identity.load import PENDING_KEY, IdentityDirectory, load, write_identity
from intertie.identity.pending_key import load_or_create_key
from intertie.identity.profile import is_from_future, renew_at_ms
from intertie.identity.spiffe import Role

POLL_S, LOCK_POLL_S = 5.0, 0.05
MIN_BACKOFF_S, MAX_BACKOFF_S = 1.0, 60.0

RequestCertificate = Callable[[bytes], Awaitable[Issued]]
"""Requests a certificate for a PEM-encoded CSR, or raises an error."""

_log = logger(__name__)


class Renewal:
    """Renews one identity in a background task.

    Args:
        identity: The identity directory to update.
        request_certificate: Obtains the new certificate.
        clock: The time source.
        rng: Randomizes the renewal time and the retry delay.
        poll_s: Seconds between checks whether renewal is due.
        is_clock_trusted: Returns whether the wall clock has been confirmed.
        is_outdated: Returns whether to renew early, because the CA has changed.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        request_certificate: RequestCertificate,
        clock: Clock,
        rng: random.Random,
        *,
        poll_s: float = POLL_S,
        is_clock_trusted: Callable[[], bool] = lambda: True,
        is_outdated: Callable[[], bool] = lambda: False,
    ) -> None:
        self._identity = identity
        self._request_certificate = request_certificate
        self._clock = clock
        self._rng = rng
        self._poll_s = poll_s
        self._is_clock_trusted = is_clock_trusted
        self._is_outdated = is_outdated
        self._due: tuple[str, int] = ("", 0)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background task."""
        assert self._task is None, "already started"
        self._task = asyncio.create_task(self._run(), name="certificate renewal")

    async def stop(self) -> None:
        """Stop the background task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    @property
    def due_ms(self) -> int:
        """The UTC time at which to renew. It is sampled once per certificate."""
        own = self._identity.current.identity
        if self._due[0] != own.serial:
            self._due = (own.serial, renew_at_ms(own.not_before_ms, own.not_after_ms, self._rng))
        return self._due[1]

    @property
    def is_due(self) -> bool:
        """Whether the current certificate should be renewed now."""
        if is_from_future(self._identity.current.identity.not_before_ms, self._now_ms):
            return True
        end_ms = self._identity.current.identity.not_after_ms
        due_ms = self.due_ms if self._is_clock_trusted() else end_ms
        return self._is_outdated() or self._now_ms >= due_ms

    async def renew(self) -> None:
        """Renew now, unless another process does. On an error, the certificate stays in use."""
        identity, serial = self._identity, self._identity.current.identity.serial
        with os.fdopen(open_lock_file(identity.path / ".lock")) as lock:
            while True:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    await asyncio.sleep(LOCK_POLL_S)
            # Open the files: on NFS, the times that `refresh` compares may be cached.
            if load(identity.path, identity.federation).identity.serial == serial:
                await self._replace_certificate()
        identity.refresh()

    async def _replace_certificate(self) -> None:
        path, own = self._identity.path, self._identity.current
        key, _ = await asyncio.to_thread(load_or_create_key, path / PENDING_KEY)
        issued = await self._request_certificate(create_csr(key))
        if own.identity.role in (Role.NODE, Role.OPERATOR):
            # A region must not be able to replace the federation root of its members.
            issued = replace(issued, trust_pem=own.trust_pem)
        await asyncio.to_thread(write_identity, path, key, issued)

    async def _run(self) -> None:
        backoff = Backoff(MIN_BACKOFF_S, MAX_BACKOFF_S, self._rng)
        while True:
            if not self.is_due:
                await asyncio.sleep(self._poll_s)
                continue
            try:
                await self.renew()
                backoff.reset()
                own = self._identity.current.identity
                _log.info("certificate renewed", identity=str(own), serial=own.serial)
                if self.is_due:  # This clock and the issuer's differ.
                    await asyncio.sleep(self._poll_s)
            except (IntertieError, OSError) as exc:
                remaining_s = (self._identity.current.identity.not_after_ms - self._now_ms) // 1000
                _log.warning("certificate renewal failed", error=str(exc), remaining_s=remaining_s)
                await backoff.wait()

    @property
    def _now_ms(self) -> int:
        return self._clock.now().utc_ms


def self_renewal(
    identity: IdentityDirectory,
    authority: Callable[[], Authority],
    clock: Clock,
    rng: random.Random,
    is_clock_trusted: Callable[[], bool],
) -> Renewal:
    """Return a `Renewal` for a process that holds its own CA. Host names are preserved."""

    def is_outdated() -> bool:
        own, ca = identity.current, authority()
        anchors = ca.trust_pem + region_trust_pem(ca)
        return _pins(own.trust_pem + own.region_trust_pem) != _pins(anchors)

    async def request_certificate(csr_pem: bytes) -> Issued:
        own = identity.current
        assert own.identity.spiffe_id is not None, "a loaded certificate has a SPIFFE ID"
        key = public_key_of_csr(csr_pem)
        hosts = hosts_of(own.cert_pem)
        since_ms = None if is_clock_trusted() else own.identity.not_before_ms
        id_, now = own.identity.spiffe_id, clock.now()
        return await asyncio.to_thread(
            issue, authority(), id_, key, now, hosts=hosts, since_ms=since_ms
        )

    return Renewal(
        identity,
        request_certificate,
        clock,
        rng,
        is_clock_trusted=is_clock_trusted,
        is_outdated=is_outdated,
    )


def _pins(pem: bytes) -> list[str]:
    """Keep duplicates, so that an identity that lacks one copy of an anchor is outdated."""
    return sorted(root_pin(cert) for cert in x509.load_pem_x509_certificates(pem))


def hosts_of(cert_pem: bytes) -> tuple[str, ...]:
    """Return the host names and IP addresses in a certificate."""
    cert = x509.load_pem_x509_certificate(cert_pem)
    names = cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    addresses = names.get_values_for_type(x509.IPAddress)
    return (*names.get_values_for_type(x509.DNSName), *map(str, addresses))
