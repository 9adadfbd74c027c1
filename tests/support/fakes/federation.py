"""A fake federation that real regions connect to. Prefer the real one where it can run.

It grants leases and closes ended runs automatically. Grants have real signatures and proofs.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from intertie.api.federation.v1 import session_service_pb2 as pb
from intertie.api.federation.v1 import session_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import Grant, resources_of, sign_grants
from intertie.errors import IntertieError
from intertie.model.names import TaskName, shard_of_id, task_id
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import RunState
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch
from intertie.model.validate import resource_requests
from intertie.transport.versions import PROTOCOL_MAX
from intertie.wire.canonical import encode_spec, spec_sha256
from serverlib.model.federation_session import (
    Assign,
    AssignAck,
    Assignment,
    ByteChunk,
    FederationHello,
    FromFederation,
    FromRegion,
    LeaseGrant,
    LeaseRenew,
    Offer,
    ReadBytes,
    RegionHello,
    ResyncDone,
    RunClosed,
)
from serverlib.rpc.call import Context, caller
from serverlib.wire.federation_session import federation_message_to_pb, region_message_from_pb
from tests.support.fakes.peer import Peer, PendingReads, cancel

PROJECT = "vision"
Altered = Callable[[Assign], Assign]


@dataclass(frozen=True, slots=True)
class Submitted:
    """A task that the test has assigned."""

    task: str
    assign: Assign


class FakeFederation(Peer[FromRegion], pb_grpc.FederationSessionServiceServicer):
    """Sends the assignments that the test requests, and records all received messages.

    Args:
        clock: Source of the timestamps in grants.
        lease_ms: Duration of the granted leases, or 0 to grant none.
    """

    def __init__(self, clock: Clock, *, lease_ms: int = 20_000) -> None:
        self.signer = StatementSigner.from_seed(bytes(range(1, 33)))
        self.lease_ms = lease_ms
        self.closes_runs = True
        self.session_error: IntertieError | None = None
        self.refused_sessions = 0
        self.shard_epoch = 1
        self.regions_trust_pem = ""
        self.hellos: list[RegionHello] = []
        self.received: list[FromRegion] = []
        self.updates: dict[str, RunUpdate] = {}
        self._clock = clock
        self._out: dict[str, asyncio.Queue[FromFederation | None]] = {}
        self._unacknowledged: dict[str, tuple[str, Assign]] = {}
        self._reads = PendingReads[ByteChunk]()
        self._count = 0

    # --- Actions ---------------------------------------------------------------------------------

    def send(self, region: str, message: FromFederation) -> None:
        """Send any message to a region."""
        self._out[region].put_nowait(message)

    def cut(self, region: str) -> None:
        """Close a region's session."""
        queue = self._out.get(region)
        if queue is not None:
            queue.put_nowait(None)

    def is_attached(self, region: str) -> bool:
        """Return whether the region has a session."""
        return region in self._out

    def new_task(self) -> str:
        """Return a new task name."""
        self._count += 1
        return str(TaskName(PROJECT, task_id(3, f"01890000-0000-7000-8000-{self._count:012x}")))

    def assign(
        self,
        region: str,
        spec: TaskSpec,
        *,
        task: str = "",
        epoch: Epoch = Epoch(1, 1),
        retries: int = 2,
        checkpoint: CheckpointRef | None = None,
        altered: Altered | None = None,
    ) -> Submitted:
        """Assign a task to a region. `altered` can modify the message before it is sent."""
        task = task or self.new_task()
        name = TaskName.parse(task)
        id_ = name.id
        grant = Grant(
            task=id_,
            epoch=str(epoch),
            region=region,
            project=name.project,
            payer=PROJECT,
            spec_sha256=spec_sha256(spec),
            resources=resources_of(resource_requests(spec)[0]),
            assigned_ms=self._clock.now().utc_ms,
            price_version="p1",
            policy_sha256="0" * 64,
            not_after_ms=self._clock.now().utc_ms + 3_600_000,
        )
        (signed,) = sign_grants([grant.encode()], self.signer)
        assignment = Assignment(
            task=task,
            epoch=epoch,
            shard=shard_of_id(id_),
            shard_epoch=1,
            offer="",
            variant=0,
            local_retries=retries,
            index=0,
            spec=encode_spec(spec),
            principal="p-1",
            payer=PROJECT,
            checkpoint=checkpoint,
        )
        assign = Assign(
            assignment=assignment,
            grant=signed.grant,
            grant_index=signed.index,
            proof=signed.proof,
            envelope=signed.envelope,
        )
        if altered is not None:
            assign = altered(assign)
        self._unacknowledged[task] = region, assign
        if self.is_attached(region):
            self.send(region, assign)
        return Submitted(task, assign)

    async def read(self, region: str, request: ReadBytes) -> ByteChunk:
        """Send a read request and return the response."""
        return await self._reads.request(lambda id_: self.send(region, changed(request, id=id_)))

    # --- Queries ---------------------------------------------------------------------------------

    def ack(self, task: str) -> AssignAck | None:
        """Return the newest acknowledgement of a task's assignment."""
        acks = [m for m in self.received_of(AssignAck) if m.task == task]
        return acks[-1] if acks else None

    @property
    def summary(self) -> Summary | None:
        """The newest summary."""
        return self.last(Summary)

    @property
    def offer(self) -> Offer | None:
        """The newest offer."""
        return self.last(Offer)

    # --- Session ---------------------------------------------------------------------------------

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> AsyncIterator[pb.AttachResponse]:
        """Serve a region's session."""
        del context
        requests = aiter(request_iterator)
        first = await anext(requests)
        if self.session_error is not None:
            self.refused_sessions += 1
            raise self.session_error
        hello = region_message_from_pb(first.messages[0])
        assert isinstance(hello, RegionHello), "the first message is the hello"
        region = caller().region
        assert region is not None, "only regions attach"
        self.hellos.append(hello)
        queue: asyncio.Queue[FromFederation | None] = asyncio.Queue()
        self._out[region] = queue
        queue.put_nowait(
            FederationHello(
                replica="fake",
                software="fake",
                protocol=PROTOCOL_MAX,
                generation=1,
                shard_epoch=self.shard_epoch,
                regions_trust_pem=self.regions_trust_pem,
            )
        )
        # A region can close its session at any time, so the real federation also resends these.
        for assigned_region, assign in self._unacknowledged.values():
            if assigned_region == region:
                queue.put_nowait(assign)
        reader = asyncio.create_task(self._receive(requests, queue))
        try:
            while (message := await queue.get()) is not None:
                yield pb.AttachResponse(messages=[federation_message_to_pb(message)])
        finally:
            await cancel(reader)
            if self._out.get(region) is queue:
                del self._out[region]

    async def _receive(
        self,
        requests: AsyncIterator[pb.AttachRequest],
        queue: "asyncio.Queue[FromFederation | None]",
    ) -> None:
        try:
            async for request in requests:
                for envelope in request.messages:
                    self._handle(queue, region_message_from_pb(envelope))
        finally:
            queue.put_nowait(None)

    def _handle(self, queue: "asyncio.Queue[FromFederation | None]", message: FromRegion) -> None:
        self.received.append(message)
        match message:
            case LeaseRenew(seq=seq):
                if self.lease_ms:
                    queue.put_nowait(LeaseGrant(seq=seq, lease_ms=self.lease_ms))
                    queue.put_nowait(ResyncDone(inventory_id=0))  # Only a restored region needs it.
            case AssignAck():
                self._unacknowledged.pop(message.task, None)
            case RunUpdate():
                self.updates[message.task] = message
                if message.state is RunState.ENDED and self.closes_runs:
                    queue.put_nowait(RunClosed(task=message.task, token=message.token))
            case ByteChunk():
                self._reads.resolve(message)
