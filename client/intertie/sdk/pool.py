"""Client for a regional scheduler, used by the region's operator."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any

from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.regional.v1 import partners_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.api.regional.v1.pool_service_pb2_grpc import PoolServiceStub
from intertie.errors import Reason, error
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.condition import ServiceStatus
from intertie.model.forecast import Forecast
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.model.names import full_name
from intertie.model.partners import PartnerState, PartnerStatus
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.providers import ProviderStatus
from intertie.model.queueing import QueueStatus
from intertie.model.reservations import InterruptedRun, NodeReservation
from intertie.model.restore import RestorePause
from intertie.model.spec import TaskSpec
from intertie.model.storage import StorageReport
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.calls.packing import pack
from intertie.sdk.calls.status import ServerFeatures, get_pool_overview, get_status, get_storage
from intertie.sdk.calls.upload import OnProgress, Uploader
from intertie.sdk.changes import Gate
from intertie.sdk.connection import Endpoint
from intertie.sdk.contexts import Context
from intertie.sdk.resources import LENDING, NODE, POOL_RUN, QUANTITY, RECLAIM, Node, PoolRun
from intertie.wire.failures import circuit_breaker_from_pb
from intertie.wire.pool import (
    FORECAST,
    INTERRUPTED_RUN,
    NODE_RESERVATION,
    PARTNER_STATUS,
    PROVIDER_STATUS,
    QUEUE_STATUS,
)
from intertie.wire.status import RESTORE_PAUSE
from intertie.wire.tasks import spec_to_pb

PAGE = 200
POLL_INTERVAL_S = 0.5
ADD_PARTNER_TIMEOUT_S = 90.0
"""Longer than the region waits for the other federation, so that the region reports the cause."""


class PoolClient(ServiceClient):
    """Manages a region's nodes, runs, native tasks, lending policy and usage adjustments.

    Nodes and reclaims are identified by ID or full name, tasks by full name. A `reason` is recorded
    in the audit log.
    """

    @staticmethod
    def _endpoint(context: Context) -> Endpoint:
        return context.pool()

    async def status(self) -> ServiceStatus:
        """Return the health of the regional scheduler and of its nodes."""
        return await get_status(self.connection)

    async def get_overview(self) -> PoolOverview:
        """Return the nodes, who holds their devices, who waits, and the last week's use."""
        return await get_pool_overview(self.connection)

    async def get_storage(self) -> StorageReport:
        """Return what is stored for all projects in the region."""
        return await get_storage(self.connection, "")

    async def create_console_link(self, other_console: str = "") -> str:
        """Return a URL that signs one browser in to the region's console, for two minutes.

        The pages link to the origin `other_console`, if it is given.
        """
        request = CreateConsoleLinkRequest(other_console=other_console)
        link = await self.connection.unary(ConsoleServiceStub, "CreateConsoleLink", request)
        return str(link.url)

    async def list_nodes(self) -> AsyncIterator[Node]:
        """Yield the region's nodes, ordered by ID."""
        request = pb.ListNodesRequest(page_size=PAGE)
        async for page in self.connection.pages(PoolServiceStub, "ListNodes", request):
            for node in page.nodes:
                yield NODE.from_pb(node)

    async def get_node(self, id_: str) -> Node:
        """Return a node by its ID or full name."""
        return NODE.from_pb(
            await self._unary("GetNode", pb.GetNodeRequest(name=full_name("nodes", id_)))
        )

    async def remove_node(self, id_: str, reason: str) -> int:
        """Remove a dead node permanently and return the number of runs that it had.

        Those runs restart elsewhere, so call this only when no task process can be alive on the
        node.
        """
        request = pb.RemoveNodeRequest(
            name=full_name("nodes", id_), dead=True, reason=reason, request_id=self._ids.uuid7()
        )
        return int((await self._unary("RemoveNode", request)).runs)

    async def quarantine_node(self, id_: str, reason: str, device: str = "") -> Node:
        """Place no new runs on a node or its `device` (index or UUID). Current runs continue."""
        request = pb.QuarantineNodeRequest(
            name=full_name("nodes", id_), device=device, reason=reason, request_id=self._ids.uuid7()
        )
        return NODE.from_pb(await self._unary("QuarantineNode", request))

    async def release_node(self, id_: str, reason: str, device: str = "") -> Node:
        """Release a node or its `device` (index or UUID), and clear its history."""
        request = pb.ReleaseNodeRequest(
            name=full_name("nodes", id_), device=device, reason=reason, request_id=self._ids.uuid7()
        )
        return NODE.from_pb(await self._unary("ReleaseNode", request))

    async def fence_run(self, task: str, attestation: str) -> PoolRun:
        """Force-fence a run, so that it can be rescheduled.

        The caller attests that no process of the run is alive. The region refuses while it has
        evidence that the run may be alive.
        """
        request = pb.FenceRunRequest(
            task=task, attestation=attestation, request_id=self._ids.uuid7()
        )
        return POOL_RUN.from_pb(await self._unary("FenceRun", request))

    async def get_circuit_breaker(self) -> CircuitBreakerStatus:
        """Return the state of the circuit breaker that pauses rescheduling between nodes."""
        return circuit_breaker_from_pb(
            await self._unary("GetCircuitBreaker", pb.GetCircuitBreakerRequest())
        )

    async def get_restore_pause(self) -> RestorePause:
        """Return whether the server is paused after a restore."""
        request = pb.GetRestorePauseRequest()
        return RESTORE_PAUSE.from_pb(await self._unary("GetRestorePause", request))

    async def confirm_restore(self, pause: RestorePause) -> None:
        """End a pause that `get_restore_pause` has returned. Raises WRONG_STATE for a newer one."""
        request = pb.ConfirmRestoreRequest(pause=RESTORE_PAUSE.to_pb(pause))
        await self._unary("ConfirmRestore", request)

    async def acknowledge_circuit_breaker(self, reason: str) -> CircuitBreakerStatus:
        """Confirm that the unreachable nodes are down, so that rescheduling resumes."""
        request = pb.AcknowledgeCircuitBreakerRequest(reason=reason, request_id=self._ids.uuid7())
        return circuit_breaker_from_pb(await self._unary("AcknowledgeCircuitBreaker", request))

    async def list_runs(self, *, live_only: bool = False) -> AsyncGenerator[PoolRun]:
        """Yield native and guest runs, newest first. `live_only` omits runs that have ended."""
        request = pb.ListRunsRequest(page_size=PAGE, live_only=live_only)
        async for page in self.connection.pages(PoolServiceStub, "ListRuns", request):
            for run in POOL_RUN.readable(page.runs):
                yield run

    async def create_native_task(
        self,
        spec: TaskSpec,
        *,
        base: Path | None = None,
        request_id: str = "",
        on_progress: OnProgress | None = None,
    ) -> PoolRun:
        """Submit a task directly to the region, upload its files there and return its run.

        Args:
            spec: The task to run.
            base: The directory that `run.workdir` and `run.files` are relative to. Defaults to the
                working directory.
            request_id: Idempotency key (a UUID): the same ID and spec return the same run.
                Generated if empty.
            on_progress: Called as the upload proceeds.
        """
        packed = pack(spec, base or Path())
        await ServerFeatures(self.connection).check(packed.spec)
        await Uploader(self.connection, on_progress, None).upload(packed.blobs)
        request = pb.CreateNativeTaskRequest(
            spec=spec_to_pb(packed.spec), request_id=request_id or self._ids.uuid7()
        )
        return POOL_RUN.from_pb(await self._unary("CreateNativeTask", request))

    async def wait_run(
        self,
        task: str,
        *,
        timeout_s: float | None = None,
        on_run: Callable[[PoolRun], None] | None = None,
    ) -> PoolRun:
        """Poll until the newest run of a task has ended, and return it.

        Args:
            task: Full name of the task.
            timeout_s: Maximum wait in seconds. None waits indefinitely.
            on_run: Called with the run after each poll.

        Raises:
            IntertieError: NOT_FOUND if the task has no run; WAIT_TIMED_OUT after `timeout_s`.
        """
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    run = await self._newest(task)
                    if on_run is not None:
                        on_run(run)
                    if run.outcome is not None:
                        return run
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            raise error(
                Reason.WAIT_TIMED_OUT,
                f"The run of {task} has not ended after {timeout_s:g} s.",
                remedy="The run is still active. Check it with `intertie pool run list --live`.",
            ) from None

    async def _newest(self, task: str) -> PoolRun:
        async with aclosing(self.list_runs()) as runs:
            async for run in runs:
                if run.task == task:
                    return run
        raise error(Reason.NOT_FOUND, f"The region has no run of {task}.")

    async def evict_run(self, task: str, reason: str) -> PoolRun:
        """Stop a run. A guest task returns to the federation for rescheduling."""
        request = pb.EvictRunRequest(task=task, reason=reason, request_id=self._ids.uuid7())
        return POOL_RUN.from_pb(await self._unary("EvictRun", request))

    async def get_queue(self) -> QueueStatus:
        """Return the head of the queue, the reservations and the shares of the projects."""
        return QUEUE_STATUS.from_pb(await self._unary("GetQueue", pb.GetQueueRequest()))

    async def list_forecasts(self, *, nodes: bool = False) -> list[Forecast]:
        """Return the forecasts of the pool, the owner and the pilots, or those of the nodes."""
        response = await self._unary("ListForecasts", pb.ListForecastsRequest(nodes=nodes))
        return [FORECAST.from_pb(forecast) for forecast in response.forecasts]

    async def list_providers(self) -> list[ProviderStatus]:
        """Return the region's providers and their pilots."""
        response = await self._unary("ListProviders", pb.ListProvidersRequest())
        return [PROVIDER_STATUS.from_pb(provider) for provider in response.providers]

    async def get_lending_policy(self) -> Lending:
        """Return the region's lending policy."""
        return LENDING.from_pb(await self._unary("GetLendingPolicy", pb.GetLendingPolicyRequest()))

    async def set_lending_policy(
        self,
        policy: Lending,
        reason: str,
        etag: str = "",
        *,
        gate: Gate = Gate(),
        replace_home: bool = False,
    ) -> Lending:
        """Replace the lending policy. If `etag` is set, it must match the current revision.

        A policy without `home_projects` keeps the current ones, unless `replace_home` is set.
        """
        request = pb.SetLendingPolicyRequest(
            policy=LENDING.to_pb(policy),
            etag=etag,
            reason=reason,
            request_id=self._ids.uuid7(),
            replace_home=replace_home or bool(policy.home_projects),
        )
        return LENDING.from_pb(await gate.call(self, PoolServiceStub, "SetLendingPolicy", request))

    async def create_reclaim(
        self,
        quantity: Quantity,
        reason: str,
        *,
        deadline_ms: int,
        lasts_ms: int = 0,
        immediate: bool = False,
    ) -> Reclaim:
        """Reclaim resources from guest runs.

        Args:
            quantity: The resources to reclaim.
            reason: Reported to the affected guests.
            deadline_ms: How long guests may keep using the resources.
            lasts_ms: Time after which the resources are lent again. 0 means until cancelled.
            immediate: Send SIGTERM at once, without waiting for the destinations of the guests.
        """
        request = pb.CreateReclaimRequest(
            quantity=QUANTITY.to_pb(quantity),
            reason=reason,
            immediate=immediate,
            request_id=self._ids.uuid7(),
        )
        request.deadline.FromMilliseconds(deadline_ms)
        if lasts_ms:
            request.duration.FromMilliseconds(lasts_ms)
        return RECLAIM.from_pb(await self._unary("CreateReclaim", request))

    async def get_reclaim(self, name: str) -> Reclaim:
        """Return a reclaim by its ID or full name."""
        return RECLAIM.from_pb(
            await self._unary("GetReclaim", pb.GetReclaimRequest(name=full_name("reclaims", name)))
        )

    async def list_reclaims(self) -> AsyncIterator[Reclaim]:
        """Yield all reclaims, newest first."""
        request = pb.ListReclaimsRequest(page_size=PAGE)
        async for page in self.connection.pages(PoolServiceStub, "ListReclaims", request):
            for reclaim in page.reclaims:
                yield RECLAIM.from_pb(reclaim)

    async def cancel_reclaim(self, name: str) -> Reclaim:
        """Cancel a reclaim, so that its resources are lent again."""
        request = pb.CancelReclaimRequest(
            name=full_name("reclaims", name), request_id=self._ids.uuid7()
        )
        return RECLAIM.from_pb(await self._unary("CancelReclaim", request))

    async def plan_reservation(self, reservation: NodeReservation) -> list[InterruptedRun]:
        """Check a reservation, and return the runs that it would interrupt."""
        request = pb.PlanReservationRequest(reservation=NODE_RESERVATION.to_pb(reservation))
        response = await self._unary("PlanReservation", request)
        return [INTERRUPTED_RUN.from_pb(run) for run in response.interrupted]

    async def create_reservation(
        self, reservation: NodeReservation, *, may_interrupt: bool = False
    ) -> NodeReservation:
        """Reserve whole nodes. A `since_ms` of 0 means now.

        Raises:
            IntertieError: WRONG_STATE if it overlaps another reservation, or if it would interrupt
                a run and `may_interrupt` is false.
        """
        request = pb.CreateReservationRequest(
            reservation=NODE_RESERVATION.to_pb(reservation),
            may_interrupt=may_interrupt,
            request_id=self._ids.uuid7(),
        )
        return NODE_RESERVATION.from_pb(await self._unary("CreateReservation", request))

    async def list_reservations(self) -> list[NodeReservation]:
        """Return the current and future reservations, ordered by start."""
        response = await self._unary("ListReservations", pb.ListReservationsRequest())
        return [NODE_RESERVATION.from_pb(each) for each in response.reservations]

    async def delete_reservation(self, name: str) -> None:
        """End a reservation now, or withdraw one that has not begun."""
        request = pb.DeleteReservationRequest(
            name=full_name("reservations", name), request_id=self._ids.uuid7()
        )
        await self._unary("DeleteReservation", request)

    async def create_adjustment(
        self, seq: int, quantity: int, reason: str, *, partner: str = ""
    ) -> str:
        """Correct usage record `seq` by a signed quantity and return the new record's ID.

        With `partner`, the record is in the log that the region keeps for that partner.
        """
        request = pb.CreateAdjustmentRequest(
            seq=seq, quantity=quantity, reason=reason, partner=partner, request_id=self._ids.uuid7()
        )
        response = await self._unary("CreateAdjustment", request)
        return str(response.rid)

    async def rotate_log_key(self, *, partner: str = "") -> str:
        """Replace the key that signs the region's metering log, or a partner's. Return its vkey."""
        return str(
            (await self._unary("RotateLogKey", pb.RotateLogKeyRequest(partner=partner))).vkey
        )

    async def add_partner(self, name: str, token: str) -> PartnerStatus:
        """Make the region join another federation, and lend to it.

        The region redeems the token itself. Repeating the call with the same token is safe. The
        state is JOINING if the partner's administrator must approve first: then call it again.

        Args:
            name: What to call the partner. Its project `p` becomes `p.NAME` in this region.
            token: A region join token of the other federation.

        Raises:
            IntertieError: JOIN_TOKEN_INVALID; JOIN_REJECTED; ALREADY_EXISTS if the name is taken,
                or if the region is already a member of that federation; WRONG_STATE if the region
                cannot reach it.
        """
        request = partners_pb2.AddPartnerRequest(name=name, token=token)
        response = await self.connection.unary(
            PoolServiceStub, "AddPartner", request, ADD_PARTNER_TIMEOUT_S
        )
        return PARTNER_STATUS.from_pb(response)

    async def list_partners(self, month: str = "") -> list[PartnerStatus]:
        """Return the other federations that the region lends to, ordered by name.

        With a `month`, such as `2026-11`, the region asks each of them what it owes.
        """
        response = await self._unary("ListPartners", partners_pb2.ListPartnersRequest(month=month))
        return [PARTNER_STATUS.from_pb(each) for each in response.partners]

    async def remove_partner(self, name: str, *, discard: bool = False) -> PartnerStatus:
        """Start to leave a partner. The region continues by itself; see `watch_partner_removal`.

        The partner's runs get their notice, and their data moves to its other regions. With
        `discard`, the region does not wait for the partner, and deletes that data.

        Raises:
            IntertieError: NOT_FOUND; WRONG_STATE if only `discard` can remove the partner.
        """
        request = partners_pb2.RemovePartnerRequest(name=name, discard=discard)
        return PARTNER_STATUS.from_pb(await self._unary("RemovePartner", request))

    async def watch_partner_removal(self, name: str) -> AsyncIterator[PartnerStatus]:
        """Yield the status of a partner that is being removed, until it is REMOVED."""
        while found := [each for each in await self.list_partners() if each.name == name]:
            yield found[0]
            await asyncio.sleep(POLL_INTERVAL_S)
        yield PartnerStatus(name=name, state=PartnerState.REMOVED)

    async def _unary(self, method: str, request: object) -> Any:  # noqa: ANN401 - response message
        return await self.connection.unary(PoolServiceStub, method, request)
