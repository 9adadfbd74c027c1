"""The region's side of the federation session: connect, exchange messages, reconnect.

The region renews its lease six times per period. The lease counts from just before the renewal is
sent. A broken session only causes delay, because the next run inventory repairs lost messages.

The channels translate all names, and remove what a partner may not send (`regional.adapters.edge`).
"""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Protocol

import grpc.aio

from intertie.api.federation.v1 import session_pb2
from intertie.api.federation.v1 import session_service_pb2 as pb
from intertie.api.federation.v1.session_service_pb2_grpc import FederationSessionServiceStub
from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.debug import DialBack
from intertie.model.partners import OWN_FEDERATION
from intertie.model.pool import Summary
from intertie.model.states import RegionState
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import error_of_call, preserve_status
from intertie.transport.versions import negotiate
from intertie.wire.strictness import is_known
from regional.adapters.assignments import AssignmentVerifier, PayloadLoader
from regional.adapters.edge.translator import Translator
from regional.adapters.egress import decode_policy_update
from regional.adapters.resync import resync_page
from regional.adapters.run_reader import error_chunk
from regional.domain.bulkhead import internal_refusal
from regional.domain.events import (
    Assigned,
    AssignRefused,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    RenewalSent,
)
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy
from serverlib.model.federation_session import (
    Assign,
    BanList,
    Beacons,
    ByteChunk,
    DataDeleted,
    DeleteData,
    FederationHello,
    FromFederation,
    FromRegion,
    LeaseGrant,
    LeaseRenew,
    PolicyUpdate,
    ReadBytes,
    RegionHello,
    ResyncRequest,
)
from serverlib.model.service_routes import ServiceRoutes
from serverlib.model.store import Store
from serverlib.rpc.outbox import Outbox
from serverlib.rpc.session_stream import MAX_BACKLOG, EventSink
from serverlib.wire.federation_session import (
    FROM_FEDERATION,
    federation_message_from_pb,
    region_message_to_pb,
)

MAX_BACKOFF_S = 1.0
FIRST_RENEWAL_S = 1.0
RENEWALS = 6
"""Number of renewals per lease period (docs/internals/guarantees.md)."""
PARTNER_BACKLOG = MAX_BACKLOG // 8
"""A partner's next message waits for this backlog, so that others never queue behind many."""
MAX_PARTNER_JOBS = 1_024
"""The reads, copies, deletions and fetches of payloads that a partner may have in progress."""

_log = logger(__name__)
_numbers = itertools.count(1)


class Reader(Protocol):
    """Serves ReadBytes requests."""

    async def read(self, request: ReadBytes) -> ByteChunk:
        """Return the chunk, or the error, as a message."""
        ...


ServeCopy = Callable[
    [CopyRequest | ReleaseCopy, Callable[[CopyStatus], None]], Coroutine[None, None, None]
]
"""Carries out a request, and reports with the given function."""


@dataclass(frozen=True, slots=True)
class ClientDeps:
    """The parts of the region that the client depends on."""

    core: EventSink
    store: Store
    reader: Reader
    assignments: AssignmentVerifier
    payloads: PayloadLoader
    hello: Callable[[], RegionHello]
    channels: Channels
    clock: Clock
    rng: random.Random
    on_beacons: Callable[[Beacons], None]
    on_bans: Callable[[BanList], None]
    on_dial_back: Callable[[DialBack], None]
    delete: Callable[[DeleteData], Awaitable[bool]]
    on_regions_trust: Callable[[str], None]
    on_routes: Callable[[ServiceRoutes, str], None]
    """Receives the routes of services, and the root that certifies the regions in them."""
    copy: ServeCopy | None = None
    exchange_keys: Callable[[], Awaitable[None]] | None = None
    """Runs before a session's first message is read, because new keys may have signed it."""
    federation: str = OWN_FEDERATION
    """A partner never reaches `on_beacons`, `on_bans`, `on_regions_trust` or `on_routes`."""


class FederationClient:
    """Keeps one session to the federation open.

    Args:
        target: The gRPC target of the replicas.
        server_name: The DNS name expected in the replica's certificate.
        deps: The parts of the region that handle messages.
        hello_timeout_s: Timeout for the replica's hello.
    """

    def __init__(
        self, target: str, server_name: str, deps: ClientDeps, *, hello_timeout_s: float
    ) -> None:
        self._target = target
        self._server_name = server_name
        self._deps = deps
        self._hello_timeout_s = hello_timeout_s
        self._number = 0
        self._outbox: Outbox[session_pb2.RegionMessage] | None = None
        self._summary_sent = asyncio.Event()
        self._chunk_lock = asyncio.Lock()
        self._resync_lock = asyncio.Lock()
        self._copying: set[asyncio.Task[None]] = set()
        self._jobs: set[asyncio.Task[None]] = set()
        self._task: asyncio.Task[None] | None = None
        self.is_dismissed = False
        """Whether the last attempt was refused because the region has left, or was removed."""
        self._renew_s = FIRST_RENEWAL_S
        self._seq = 0
        self._regions_trust_pem = ""
        self._last_logged = (0, "")

    @property
    def number(self) -> int:
        """The number of the current session, or 0 while disconnected."""
        return self._number if self._outbox is not None else 0

    @property
    def last_error(self) -> str:
        """Why the last session ended or could not be opened, or empty."""
        return self._last_logged[1]

    def start(self) -> None:
        """Start connecting in the background. Idempotent."""
        self._task = self._task or asyncio.create_task(
            self._run(), name=f"federation session {self._target}"
        )

    async def stop(self) -> None:
        """Disconnect and stop. Idempotent."""
        task, self._task = self._task, None
        await cancel_and_wait(task)

    def send(self, number: int, message: FromRegion) -> None:
        """Queue a message on the session with this number. Drop it if that session has ended."""
        if self._outbox is not None and self._number == number:
            self._outbox.put(region_message_to_pb(message))
            if isinstance(message, Summary):
                self._summary_sent.set()

    def disconnect(self, reason: IntertieError, number: int = 0) -> None:
        """Close the session with this number (0 for the current one). The client reconnects."""
        if self._outbox is not None and number in (0, self._number):
            self._outbox.close(reason)

    # --- connection loop -------------------------------------------------------------------------

    async def _run(self) -> None:
        backoff = Backoff(max_s=MAX_BACKOFF_S, rng=self._deps.rng)
        # Do not rely on cancellation alone: a TaskGroup drops it if a child fails simultaneously.
        while self._task is asyncio.current_task():
            attached_ns = self._deps.clock.now().boot_ns
            try:
                await self._attach()
            except IntertieError as exc:
                self._log_end(exc)
            except Exception:  # noqa: BLE001 - without this task, the region stays offline
                _log.exception("federation session ended after an internal error")
            except asyncio.CancelledError:
                # grpc.aio also raises this when the channel is closed during a call.
                task = asyncio.current_task()
                if task is None or task.cancelling():
                    raise
            duration_s = (self._deps.clock.now().boot_ns - attached_ns) / 1e9
            if duration_s > MAX_BACKOFF_S:
                backoff.reset()
            await backoff.wait()

    def _log_end(self, exc: IntertieError) -> None:
        """Log why a session ended. The same error on consecutive attempts is logged once."""
        self.is_dismissed = exc.metadata.get("state") in (RegionState.LEFT, RegionState.REMOVED)
        ending = (self._number, str(exc))
        if ending != self._last_logged:
            log = _log.error if exc.reason is Reason.SESSION_TAKEN else _log.warning
            log("federation session ended", target=self._target, error=str(exc))
        self._last_logged = ending

    async def _attach(self) -> None:
        """Run one session. Raises the error that ended it, if there is one."""
        channel = self._deps.channels.get(self._target, self._server_name)
        metadata = clock_metadata(self._deps.clock)
        call = preserve_status(FederationSessionServiceStub(channel).Attach(metadata=metadata))
        try:
            ours = changed(self._deps.hello(), only_lends=self._deps.federation != OWN_FEDERATION)
            await call.write(pb.AttachRequest(messages=[region_message_to_pb(ours)]))
            async with asyncio.timeout(self._hello_timeout_s):
                first = await _read(call)
            hello = self._check_hello(first)
            if self._deps.exchange_keys is not None:
                await self._deps.exchange_keys()
            await self._exchange(call, hello, first)
        except grpc.aio.AioRpcError as failure:
            raise self._deps.channels.convert_error(failure) from failure
        except TimeoutError:
            raise error(
                Reason.UNREACHABLE, f"{self._target} did not respond to the hello."
            ) from None
        except asyncio.InvalidStateError:  # The stream had already ended when it was written to.
            if (status_error := await error_of_call(call)) is not None:
                raise status_error from None
        finally:
            call.cancel()

    def _check_hello(self, first: pb.AttachResponse) -> FederationHello:
        hello = federation_message_from_pb(first.messages[0]) if first.messages else None
        if not isinstance(hello, FederationHello):
            raise error(Reason.VERSION_UNSUPPORTED, f"{self._target} did not send a hello.")
        negotiate(self._target, hello.protocol, hello.protocol)
        self._regions_trust_pem = hello.regions_trust_pem
        if self._deps.federation == OWN_FEDERATION:
            self._deps.on_regions_trust(hello.regions_trust_pem)
        _log.info("attached to the federation", target=self._target, replica=hello.replica)
        return hello

    async def _exchange(
        self,
        call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse],
        hello: FederationHello,
        first: pb.AttachResponse,
    ) -> None:
        self._number = number = next(_numbers)
        outbox: Outbox[session_pb2.RegionMessage] = Outbox()
        self._outbox = outbox
        self._summary_sent = asyncio.Event()
        core = self._deps.core
        core.post(
            FederationConnected(
                session_id=number,
                replica=hello.replica,
                generation=hello.generation,
                shard_epoch=hello.shard_epoch,
                refuses_simulated_devices=hello.refuses_simulated_devices,
                federation=self._deps.federation,
            )
        )
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._write(call, outbox)),
                    group.create_task(self._renew(outbox)),
                ]
                await self._receive(call, first, number, group)
                outbox.close()
                for task in (*tasks, *self._copying):
                    task.cancel()
        except BaseExceptionGroup as several:
            raise _best_error(several) from None
        finally:
            outbox.close()
            self._outbox = None
            core.post(FederationDisconnected(session_id=number))

    async def _write(
        self,
        call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse],
        outbox: Outbox[session_pb2.RegionMessage],
    ) -> None:
        async for batch in outbox.batches():
            await call.write(pb.AttachRequest(messages=batch))
        if outbox.error is not None:
            raise outbox.error

    async def _renew(self, outbox: Outbox[session_pb2.RegionMessage]) -> None:
        """Renew the lease periodically, starting after the core has sent its runs and summary.

        That order lets the federation stop reassigned runs before it grants a lease. Otherwise a
        `move` run that waits for a lease could start in parallel with its replacement.
        """
        await self._summary_sent.wait()
        while not outbox.is_closed:
            self._seq += 1
            sent_ns = self._deps.clock.now().boot_ns
            self._deps.core.post(
                RenewalSent(seq=self._seq, sent_ns=sent_ns, federation=self._deps.federation)
            )
            outbox.put(region_message_to_pb(LeaseRenew(seq=self._seq)))
            await asyncio.sleep(self._renew_s)

    async def _receive(
        self,
        call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse],
        first: pb.AttachResponse,
        number: int,
        group: asyncio.TaskGroup,
    ) -> None:
        start = 1
        async for response in _responses(call, first):
            for envelope in response.messages[start:]:
                if self._deps.federation != OWN_FEDERATION:
                    await self._give_way()
                message = FROM_FEDERATION.receive(envelope, partial(self._on_refused, number))
                if message is None:
                    continue
                if isinstance(message, ReadBytes):
                    self._start_job(group, self._serve_read(message, number))
                elif isinstance(message, DeleteData):
                    self._start_job(group, self._serve_delete(message, number))
                elif isinstance(message, ResyncRequest):
                    self._start_job(group, self._serve_resync(message, number))
                elif isinstance(message, (CopyRequest, ReleaseCopy)):
                    if (serve := self._deps.copy) is not None:
                        task = self._start_job(group, serve(message, partial(self.send, number)))
                        self._copying.add(task)
                        task.add_done_callback(self._copying.discard)
                elif isinstance(message, Assign):
                    await self._assign(number, message, group)
                else:
                    self._dispatch(number, message)
            start = 0
            await self._deps.core.wait_for_backlog(MAX_BACKLOG)

    async def _give_way(self) -> None:
        """Let the other sessions go first. A partner that floods the region delays only itself."""
        await asyncio.sleep(0)
        await self._deps.core.wait_for_backlog(PARTNER_BACKLOG)
        while len(self._jobs) >= MAX_PARTNER_JOBS:
            await asyncio.wait(self._jobs, return_when=asyncio.FIRST_COMPLETED)

    def _start_job(
        self, group: asyncio.TaskGroup, work: Coroutine[None, None, None]
    ) -> asyncio.Task[None]:
        job = group.create_task(work)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)
        return job

    def _on_refused(
        self, number: int, envelope: session_pb2.FederationMessage, exc: IntertieError
    ) -> None:
        """Answer a message that has an unknown strict part, or apply what is safe of it."""
        match FROM_FEDERATION.known_part(envelope):
            case Assign(assignment=assignment):
                self._deps.core.post(
                    AssignRefused(
                        session_id=number,
                        assignment=assignment,
                        reason=exc.reason.value,
                        message=str(exc),
                    )
                )
            case CopyRequest(id=id_):
                status = CopyStatus(id=id_, done=True, error=exc.reason.value, message=str(exc))
                self.send(number, status)
            case BanList() as bans:
                self._dispatch(number, bans)
            case ServiceRoutes() as routes:
                pairs = zip(routes.routes, envelope.service_routes.routes, strict=True)
                known = tuple(route for route, message in pairs if is_known(message))
                self._dispatch(number, changed(routes, routes=known))

    async def _assign(self, number: int, assign: Assign, group: asyncio.TaskGroup) -> None:
        """Post an assignment in order, unless its payload must come from another region.

        A cancellation may then overtake it. The core remembers that and rejects the assignment.
        """
        deps = self._deps

        async def load(event: Assigned, *, may_fetch: bool) -> None:
            try:
                loaded = await deps.payloads.load(event, may_fetch=may_fetch)
            except Exception:  # noqa: BLE001 - fails only this run
                loaded = _refuse_after_bug(number, assign)
            if loaded is not None:
                deps.core.post(loaded)
            else:
                self._start_job(group, load(event, may_fetch=True))

        try:
            await deps.assignments.prepare(assign)
            event = deps.assignments.read(number, assign, deps.clock.now().utc_ms)
        except Exception:  # noqa: BLE001 - fails only this run
            event = _refuse_after_bug(number, assign)
        if isinstance(event, Assigned):
            await load(event, may_fetch=False)
        else:
            deps.core.post(event)

    def _dispatch(self, number: int, message: FromFederation) -> None:
        deps = self._deps
        match message:
            case Beacons():
                deps.on_beacons(message)
            case DialBack():
                deps.on_dial_back(message)
            case BanList():
                deps.on_bans(message)
            case ServiceRoutes():
                deps.on_routes(message, self._regions_trust_pem)
            case PolicyUpdate():
                deps.core.post(changed(decode_policy_update(message), federation=deps.federation))
            case FederationHello():
                raise error(Reason.INVALID_FIELD, f"{self._target} sent a second hello.")
            case _:
                if isinstance(message, LeaseGrant) and message.lease_ms > 0:
                    self._renew_s = max(0.1, message.lease_ms / 1000 / RENEWALS)
                deps.core.post(
                    FederationMessage(
                        session_id=number, message=message, federation=deps.federation
                    )
                )

    async def _serve_read(self, request: ReadBytes, number: int) -> None:
        response = await self._deps.reader.read(request)
        if not response.error:
            try:
                data = Translator(self._deps.federation).report(request.stream, response.data)
            except IntertieError as exc:
                response = error_chunk(request, exc.reason, exc.message)
            else:
                response = changed(response, data=data)
        # Queue one chunk at a time, so that a lease renewal never waits behind a download.
        async with self._chunk_lock:
            if self._outbox is not None:
                await self._outbox.flushed()
            self.send(number, response)

    async def _serve_delete(self, request: DeleteData, number: int) -> None:
        try:
            if await self._deps.delete(request):
                self.send(number, DataDeleted(id=request.id))
        except (IntertieError, OSError, StoreUnavailableError) as exc:
            _log.warning("deletion failed; the federation will repeat it", error=str(exc))
        except Exception:  # noqa: BLE001 - it would end the session that all tasks share
            _log.exception("deletion failed; the federation will repeat it")

    async def _serve_resync(self, request: ResyncRequest, number: int) -> None:
        # The federation asks again at the next run inventory.
        with suppress(StoreUnavailableError):
            async with self._resync_lock:  # A page reads hundreds of rows.
                page = await resync_page(self._deps.store, request, self._deps.federation)
            self.send(number, page)


def _refuse_after_bug(number: int, assign: Assign) -> AssignRefused:
    """Log the current exception. Ending the session would only bring the assignment back."""
    _log.exception("could not read an assignment", task=assign.assignment.task)
    return internal_refusal(number, assign.assignment)


async def _read(
    call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse],
) -> pb.AttachResponse:
    response = await call.read()
    if not isinstance(response, pb.AttachResponse):  # grpc.aio.EOF
        raise error(Reason.UNREACHABLE, "The replica ended the stream.")
    return response


async def _responses(
    call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse],
    first: pb.AttachResponse,
) -> AsyncIterator[pb.AttachResponse]:
    """Yield all responses, starting with `first`, until the replica ends the stream."""
    yield first
    with suppress(IntertieError):
        while True:
            yield await _read(call)


def _best_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the most informative error, preferring a status to a failed write after it."""
    errors = list(_leaves(group))
    informative = [exc for exc in errors if not isinstance(exc, asyncio.InvalidStateError)]
    return (informative or errors)[0]


def _leaves(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    leaves: list[BaseException] = []
    for exc in group.exceptions:
        if isinstance(exc, BaseExceptionGroup):
            leaves += _leaves(exc)
        else:
            leaves.append(exc)
    return leaves
