"""Renew the client certificate in the background.

User certificates last 12 hours, and a client may run longer. A failed renewal is retried and never
fails a call. An expired certificate is refreshed before the next call.
"""

import asyncio
import random
from contextlib import suppress

import grpc.aio

from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.api.regional.v1 import enrollment_service_pb2 as regional_pb
from intertie.api.regional.v1.enrollment_service_pb2_grpc import (
    EnrollmentServiceStub as RegionalEnrollmentServiceStub,
)
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from intertie.identity.files import file_error
from intertie.identity.issue import Issued
from intertie.identity.load import IdentityDirectory, read_join_endpoints
from intertie.identity.profile import is_from_future
from intertie.identity.spiffe import RENEWED_BY_FEDERATION, Role
from intertie.transport.channels import Channels
from intertie.transport.renewal import Renewal
from intertie.transport.rpc_errors import error_from_rpc

POLL_INTERVAL_S = 1.0
MAX_RETRY_DELAY_S = 60.0
CLOSE_TIMEOUT_S = 5.0
"""How long `close` waits for a renewal in progress."""


class CertificateRenewer:
    """Renews the client certificate through the connected server. Use it from one event loop.

    Args:
        identity: The client's identity directory.
        channels: Channels that use this identity.
        target: host:port of the server.
        server_name: DNS name expected in the server's certificate.
        clock: Determines when renewal is due.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        channels: Channels,
        target: str,
        server_name: str,
        clock: Clock,
    ) -> None:
        self._identity = identity
        self._channels = channels
        self._target = target
        self._server_name = server_name
        self._clock = clock
        rng = random.Random()
        self._renewal = Renewal(identity, self._request_certificate, clock, rng)
        self._task: asyncio.Task[None] | None = None
        self._idle = asyncio.Event()
        self._idle.set()

    def start(self) -> None:
        """Start the renewal loop if this server issues certificates for the client's role."""
        if self._task is None and self._is_issuer():
            self._task = asyncio.create_task(self._run(), name="certificate renewal")

    async def refresh_if_expired(self) -> None:
        """Replace a certificate that is not valid now, if possible. Raises IntertieError."""
        path = self._identity.path
        if self._is_invalid() and read_join_endpoints(path):
            try:
                self._identity.refresh()  # another process may have renewed it
                if self._is_invalid():
                    await self._renewal.renew()
            except OSError as exc:
                remedy = "Make the identity directory writable."
                raise file_error(path, f"cannot be renewed: {exc.strerror}", remedy) from exc
            self._channels.refresh()

    def _is_invalid(self) -> bool:
        own = self._identity.current.identity
        now_ms = self._clock.now().utc_ms
        return now_ms >= own.not_after_ms or is_from_future(own.not_before_ms, now_ms)

    async def close(self) -> None:
        """Wait briefly for a renewal in progress, then stop."""
        if self._task is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._idle.wait()
        await cancel_and_wait(self._task)
        self._task = None

    async def _run(self) -> None:
        while True:
            if self._clock.now().utc_ms < self._renewal.due_ms:
                await asyncio.sleep(POLL_INTERVAL_S)
                continue
            self._idle.clear()
            try:
                await self._renewal.renew()
                self._channels.refresh()
            except (IntertieError, OSError):
                self._idle.set()
                left_ms = self._identity.current.identity.not_after_ms - self._clock.now().utc_ms
                await asyncio.sleep(
                    min(MAX_RETRY_DELAY_S, max(POLL_INTERVAL_S, left_ms / 1000 / 4))
                )
            finally:
                self._idle.set()

    def _is_issuer(self) -> bool:
        identity = self._identity.current.identity
        regional = self._server_name.startswith("scheduler.")
        return (
            identity.role is Role.OPERATOR if regional else identity.role in RENEWED_BY_FEDERATION
        )

    async def _request_certificate(self, csr_pem: bytes) -> Issued:
        from intertie.identity.local_issuer import issue_locally
        from intertie.transport.refresh import renew_or_refresh  # slow to import, rarely needed

        if issued := issue_locally(self._identity, csr_pem, self._clock.now()):
            return issued
        return await renew_or_refresh(self._identity, self._clock, self._renew, csr_pem)

    async def _renew(self, csr_pem: bytes) -> Issued:
        from intertie.wire.join import issued_from_pb  # slow to import, rarely needed

        channels, where = self._channels, (self._target, self._server_name)
        try:
            if self._identity.current.identity.role is Role.OPERATOR:
                regional = channels.stub(*where, RegionalEnrollmentServiceStub)
                return issued_from_pb(
                    await regional.Renew(regional_pb.RenewRequest(csr_pem=csr_pem))
                )
            stub = channels.stub(*where, EnrollmentServiceStub)
            request = pb.RenewCertificateRequest(csr_pem=csr_pem)
            return issued_from_pb(await stub.RenewCertificate(request))
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
