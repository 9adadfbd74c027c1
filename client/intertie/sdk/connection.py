"""A gRPC connection with deadlines, retries and conversion of errors to `IntertieError`.

Only UNAVAILABLE, and RATE_LIMITED with a retry delay, are retried. The request is resent unchanged,
so a mutation keeps its request_id.
"""

import atexit
import copy
import gc
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import grpc.aio
from tenacity import (
    AsyncRetrying,
    RetryCallState,
    retry_if_exception,
    wait_random_exponential,
)

from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.backoff import Backoff
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason
from intertie.identity.expiry import expiry_error
from intertie.identity.load import IdentityDirectory, read_join_endpoints
from intertie.model.gateway import Scope
from intertie.sdk.membership.renewal import CertificateRenewer
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.connection_errors import OUTAGE_S, FailureKind
from intertie.transport.forks import claim_grpc, is_forked
from intertie.transport.gateways import Gateways, Metadata, Target
from intertie.transport.rpc_errors import FAILURE_KEY, preserve_status, shorten_connection_error

M = TypeVar("M")

StubFactory = Callable[..., Any]
OnRetry = Callable[[IntertieError], None]

_UNTRUSTED = ("CERTIFICATE_VERIFY_FAILED", "Hostname Verification")
_INITIAL_BACKOFF_S, _MAX_BACKOFF_S = 0.1, 2.0
_HEALTHY_NS = 60 * 10**9
"""A stream that stayed open this long was working, even if it had nothing to deliver."""

# Finished grpc.aio calls are part of reference cycles. Unless they are collected before the
# interpreter finalizes, gRPC delays the exit of the user's program by two seconds (see
# `intertie.base.exit`).
atexit.register(gc.collect)


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """A server address and the client identity to present to it.

    Args:
        target: `host:port`.
        server_name: DNS name expected in the server's certificate, independent of `target`.
        identity: Directory with key.pem, cert.pem and trust.pem.
        trust_domain: The federation's trust domain.
    """

    target: str
    server_name: str
    identity: Path
    trust_domain: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeouts:
    """Client timeouts, in seconds.

    Args:
        call_s: Deadline of one attempt of a unary call.
        retry_s: Total time to keep retrying a unary call.
        stream_s: Total time to keep reconnecting a broken stream.
        outage_s: Replaces a shorter `retry_s` during a network outage or a failover.
    """

    call_s: float = scaled(20.0)
    retry_s: float = scaled(10.0)
    stream_s: float = 300.0
    outage_s: float = OUTAGE_S


def is_unavailable(exc: BaseException) -> bool:
    """Return whether a retry may succeed. An untrusted server certificate is not retryable."""
    return (
        isinstance(exc, IntertieError)
        and exc.entry.code == "UNAVAILABLE"
        and not any(fragment in exc.message for fragment in _UNTRUSTED)
    )


def is_retryable(exc: BaseException) -> bool:
    """Return whether the server is unavailable, or has asked the client to wait."""
    return is_unavailable(exc) or _requested_delay_s(exc) > 0


def _requested_delay_s(exc: BaseException | None) -> float:
    if isinstance(exc, IntertieError) and exc.reason is Reason.RATE_LIMITED:
        return (exc.retry_after_ms or 0) / 1000
    return 0.0


def _backoff_s(state: RetryCallState) -> float:
    requested_s = _requested_delay_s(state.outcome.exception() if state.outcome else None)
    return requested_s + wait_random_exponential(_INITIAL_BACKOFF_S, _MAX_BACKOFF_S)(state)


class Connection:
    """Makes calls to one endpoint. Use it from one event loop, and close it afterwards.

    Args:
        endpoint: Server address and client identity.
        clock: Measures timeouts and supplies the client time that is sent to the server.
        timeouts: Call deadline and retry limits.
        on_retry: Called with the error before each retry.

    Raises:
        IntertieError: The identity cannot be loaded or its certificate has expired and cannot be
            refreshed.
    """

    is_in_server = False
    """Whether the caller runs on a server's event loop, where it must not evaluate patterns."""
    is_in_run = False
    """Whether the caller has the narrow identity of a run."""
    own_task = ""
    """The ID of that run's task. What the caller submits has it in `Task.submitted_from`."""

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        clock: Clock | None = None,
        timeouts: Timeouts = Timeouts(),
        on_retry: OnRetry | None = None,
    ) -> None:
        self.endpoint = endpoint
        self.clock = clock or SystemClock()
        self.timeouts = timeouts
        self._started = False
        self._has_answered = False
        self._awaits_leader = False
        self._on_retry = on_retry
        self._target: Target | None = None
        self._connect()

    def _connect(self) -> None:
        endpoint = self.endpoint
        self.identity = IdentityDirectory(endpoint.identity, endpoint.trust_domain)
        self._channels = Channels(self.identity, self.clock)
        self._renewal = CertificateRenewer(
            self.identity, self._channels, endpoint.target, endpoint.server_name, self.clock
        )
        issue = partial(self.unary, TaskServiceStub, "IssueCapability")
        relay = partial(self._stub, TaskServiceStub)
        self.gateways = Gateways(self._channels, endpoint.trust_domain, issue, relay, self.clock)
        self._check_not_expired()

    @property
    def user(self) -> str:
        """The caller's name, as in `Task.user`."""
        return self.identity.current.identity.name

    def _check_not_expired(self) -> None:
        """Raise if the client certificate has expired. TLS would only report a failed handshake."""
        expired_error = expiry_error(self.identity, self.clock.now())
        if expired_error is not None and not read_join_endpoints(self.identity.path):
            raise expired_error

    def gateway(self, region: str, scope: Scope, name: str) -> "Connection":
        """Return a connection to a region's gateway that shares this connection's channels.

        Each call carries a capability from the federation, and TLS accepts only that region. Calls
        raise NOT_FOUND if the region has no gateway. Close only the original connection.

        Args:
            region: ID of the region.
            scope: What the calls may access.
            name: Full name of a task for `Scope.TASK`, otherwise `projects/{project}`.
        """
        connection = copy.copy(self)
        connection._target = Target(region, scope, name)  # noqa: SLF001 - a copy of this object
        return connection

    async def unary(
        self, stub_class: StubFactory, method: str, request: object, timeout_s: float | None = None
    ) -> Any:  # noqa: ANN401 - the response message of the method
        """Call a unary method, with retries, and return the response message."""
        retrying = AsyncRetrying(
            retry=retry_if_exception(is_retryable),
            wait=_backoff_s,
            stop=self._is_out_of_time,
            before_sleep=self._before_retry,
            reraise=True,
        )
        return await retrying(self._call_once, stub_class, method, request, timeout_s)

    async def pages(
        self,
        stub_class: StubFactory,
        method: str,
        request: Any,  # noqa: ANN401 - a List request with a page_token
    ) -> AsyncIterator[Any]:
        """Yield each page of a List method (AIP-158)."""
        while True:
            page = await self.unary(stub_class, method, request)
            yield page
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    async def send(
        self,
        stub_class: StubFactory,
        method: str,
        requests: AsyncIterator[object],
        timeout_s: float | None,
    ) -> Any:  # noqa: ANN401 - the response message of the method
        """Call a client-streaming method, without retries."""
        stub, metadata = await self._open(stub_class)
        call = getattr(stub, method)(requests, timeout=timeout_s, metadata=metadata)
        try:
            return await preserve_status(call)
        except grpc.aio.AioRpcError as failure:
            raise self.convert_error(failure) from failure

    async def stream(
        self, stub_class: StubFactory, method: str, request: object
    ) -> AsyncGenerator[Any, None]:
        """Call a server-streaming method, without retries. Closing the iterator cancels it.

        For a bidirectional method, `request` is an async iterator of messages.
        """
        stub, metadata = await self._open(stub_class)
        if metadata and self._target is None:  # The protocol range depends on the request.
            metadata = clock_metadata(self.clock)
        call = getattr(stub, method)(request, metadata=metadata)
        if isinstance(request, AsyncIterator):
            preserve_status(call)
        try:
            async for message in call:
                self._has_answered = True
                yield message
        except grpc.aio.AioRpcError as failure:
            raise self.convert_error(failure) from failure
        finally:
            call.cancel()

    async def open_call(self, stub_class: StubFactory, method: str) -> Any:  # noqa: ANN401 - the type stubs lack `write`
        """Start a bidirectional call. The caller reads, writes, converts errors and cancels it."""
        stub, metadata = await self._open(stub_class)
        return preserve_status(getattr(stub, method)(metadata=metadata))

    async def resumable_stream(
        self,
        reopen: Callable[[], AsyncGenerator[M, None]],
        *,
        endless: bool = False,
        is_brief: bool = False,
        reconnect_timeout_s: float | None = None,
    ) -> AsyncGenerator[M, None]:
        """Yield the messages of a stream, reopening it after an error that `is_retryable`.

        Args:
            reopen: Opens the stream at the position after the last delivered message.
            endless: Also reopen the stream when it ends without an error.
            is_brief: Keep reconnecting only as long as a unary call is retried.
            reconnect_timeout_s: How long to keep reconnecting. Defaults to `Timeouts.stream_s`.
        """
        backoff = Backoff(_INITIAL_BACKOFF_S, _MAX_BACKOFF_S)
        while True:
            opened_ns = self.clock.now().boot_ns
            try:
                async with aclosing(reopen()) as stream:
                    async for message in stream:
                        backoff.reset()
                        yield message
                if not endless:
                    return
            except IntertieError as exc:
                if exc.reason is Reason.STREAM_EXPIRED:  # routine, not an outage
                    backoff.reset()
                    await backoff.wait()
                    continue
                if self.clock.now().boot_ns - opened_ns > _HEALTHY_NS:
                    backoff.reset()
                limit_s = reconnect_timeout_s
                if limit_s is None:
                    limit_s = self.retry_limit_s(exc) if is_brief else self.timeouts.stream_s
                if not is_retryable(exc) or backoff.stalled_s(self.clock) >= limit_s:
                    raise
                if self._on_retry is not None:
                    self._on_retry(exc)
            await backoff.wait()

    async def close(self) -> None:
        """Cancel all calls and close the channels."""
        if is_forked():  # The parent still uses the sockets.
            return
        await self._renewal.close()
        await self._channels.close()

    async def _call_once(
        self, stub_class: StubFactory, method: str, request: object, timeout_s: float | None
    ) -> Any:  # noqa: ANN401 - the response message of the method
        stub, metadata = await self._open(stub_class)
        try:
            response = await getattr(stub, method)(
                request, timeout=timeout_s or self.timeouts.call_s, metadata=metadata
            )
        except grpc.aio.AioRpcError as failure:
            raise self.convert_error(failure) from failure
        self._has_answered = True
        self._awaits_leader = False
        return response

    def retry_limit_s(self, exc: BaseException | None) -> float:
        """Return how long to retry after this error: longer if it looks like a network outage.

        A missing route or DNS record counts only after the server has answered once. Before that,
        it is more likely a wrong address. A failover counts until the next response, because a
        standby briefly closes its port when it takes over.
        """
        if isinstance(exc, IntertieError) and exc.reason is Reason.NOT_LEADER:
            self._awaits_leader = True
        if self._awaits_leader:
            return max(self.timeouts.retry_s, self.timeouts.outage_s)
        kind = exc.metadata.get(FAILURE_KEY) if isinstance(exc, IntertieError) else None
        if kind == FailureKind.SILENCE or (kind == FailureKind.NETWORK and self._has_answered):
            return max(self.timeouts.retry_s, self.timeouts.outage_s)
        return self.timeouts.retry_s

    def _is_out_of_time(self, state: RetryCallState) -> bool:
        limit_s = self.retry_limit_s(state.outcome.exception() if state.outcome else None)
        return (state.seconds_since_start or 0.0) + state.upcoming_sleep >= limit_s

    def convert_error(self, failure: grpc.aio.AioRpcError) -> IntertieError:
        """Convert the error of a call on this connection."""
        if self._target is not None:
            return self.gateways.convert_error(self._target, failure)
        return shorten_connection_error(self._channels.convert_error(failure), self.endpoint.target)

    async def _open(self, stub_class: StubFactory) -> tuple[Any, Metadata]:
        """Return a stub and the metadata for one call."""
        claim_grpc()
        await self._renewal.refresh_if_expired()
        if self._target is not None:
            return await self.gateways.open(self._target, stub_class)
        return self._stub(stub_class), clock_metadata(self.clock)

    def _stub(self, stub_class: StubFactory) -> Any:  # noqa: ANN401 - a generated stub
        if not self._started:
            self._started = True
            self._channels.start()
            self._renewal.start()
        return self._channels.stub(self.endpoint.target, self.endpoint.server_name, stub_class)

    def _before_retry(self, state: RetryCallState) -> None:
        exc = state.outcome.exception() if state.outcome is not None else None
        if self._on_retry is not None and isinstance(exc, IntertieError):
            self._on_retry(exc)
