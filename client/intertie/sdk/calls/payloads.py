"""Send the payload of a restricted task to regions, and read back what only regions know."""

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any

from intertie.api.federation.v1.task_service_pb2 import (
    CheckResidencyRequest,
    CheckResidencyResponse,
    LocatePayloadRequest,
)
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.regional.v1.payload_service_pb2 import GetPayloadRequest, StorePayloadRequest
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceStub
from intertie.base.values import changed
from intertie.errors import REUSED_ID_REMEDY, IntertieError, Reason, error
from intertie.model.features import used_features
from intertie.model.gateway import PAYLOAD_COPIES, Scope
from intertie.model.listings import check_listing, listing_digest
from intertie.model.report_limits import bounded_conditions, bounded_progress
from intertie.model.run_record import without_annotations
from intertie.model.run_update import RunUpdate
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.model.task import Run, Task
from intertie.model.validate import with_defaults
from intertie.rules.residency import constraints_of
from intertie.rules.residency.payload import (
    payload_features,
    with_payload,
    with_placeholders,
    without_payload,
)
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.packing import Packed
from intertie.sdk.calls.status import ServerFeatures
from intertie.sdk.calls.upload import OnProgress, Uploader
from intertie.sdk.connection import Connection, is_unavailable
from intertie.transport.gateways import Read, Target
from intertie.wire.canonical import check_size
from intertie.wire.payloads import encode_payload, metadata_message, open_payload
from intertie.wire.tasks import spec_to_pb

SALT_BYTES = 32
MAX_CONCURRENT = 8
GATEWAY_RETRY_S = 3.0
"""How long a call retries one gateway before the next one is tried."""

_log = logging.getLogger("intertie.files")


class PayloadSender:
    """Sends payloads where their residency allows. Use one instance for one submission or batch.

    Args:
        connection: Connection to the federation.
        parent: The project, `projects/{project}`.
    """

    def __init__(self, connection: Connection, parent: str) -> None:
        self._connection = connection
        self._parent = parent
        self._destinations: dict[object, CheckResidencyResponse] = {}
        self._features = ServerFeatures(connection)

    async def upload(self, packed: Packed, on_progress: OnProgress | None) -> int:
        """Upload only the files of a spec, and return the number of bytes sent."""
        sizes: list[int] = []

        async def upload(connection: Connection, _region: str = "") -> None:
            uploader = Uploader(connection, on_progress, packed.spec.residency)
            sizes.append(await uploader.upload(packed.blobs))

        if not await self._to_gateways(packed.spec, upload):
            await upload(self._connection)
        return sum(sizes)

    async def send(self, packed: Packed, on_progress: OnProgress | None = None) -> TaskSpec:
        """Upload a task's files and payload, and return the spec for the federation."""
        spec = _unsealed(packed.spec)
        if spec.payload is not None:
            return spec
        salt = PayloadRef(salt=secrets.token_hex(SALT_BYTES))
        data = b""

        async def store(gateway: Connection, region: str) -> None:
            nonlocal data
            data = data or encode_payload(changed(spec, payload=salt))
            check_size(data)
            await Uploader(gateway, on_progress, spec.residency).upload(packed.blobs)
            request = StorePayloadRequest(parent=self._parent, serialized_spec=data)
            response = await gateway.unary(PayloadServiceStub, "StorePayload", request)
            if response.spec != metadata_message(data, spec, region):
                raise error(
                    Reason.DIGEST_MISMATCH,
                    f"The gateway of {region} returned a changed spec.",
                    remedy="Report it to an administrator, and add the region to placement.never.",
                )

        if regions := await self._to_gateways(spec, store):
            return _sealed(spec, sha256(data).hexdigest(), regions)
        await Uploader(self._connection, on_progress, spec.residency).upload(packed.blobs)
        return spec

    async def send_all(
        self, specs: Sequence[TaskSpec], restrict: Callable[[TaskSpec], TaskSpec] | None
    ) -> list[TaskSpec | IntertieError]:
        """Call `send` for specs whose files are uploaded. Copies of one object share a payload.

        `restrict` applies the residency of the project, if it has one.
        """
        restricted = {
            id(s): s
            for s in specs
            if restrict or s.payload or constraints_of(s).is_restricted or used_features(s)
        }
        results: dict[int, TaskSpec | IntertieError] = {}
        pending = iter(restricted.items())

        async def send_pending() -> None:
            for key, spec in pending:
                try:
                    results[key] = await self.send(Packed(restrict(spec) if restrict else spec, {}))
                except IntertieError as exc:
                    if exc.entry.code not in ("INVALID_ARGUMENT", "FAILED_PRECONDITION"):
                        raise
                    results[key] = exc

        await run_concurrently(send_pending() for _ in range(MAX_CONCURRENT))
        return [results.get(id(spec), spec) for spec in specs]

    async def dry_run(self, spec: TaskSpec) -> TaskSpec:
        """Return a spec like the one that `send` would return, without sending the payload."""
        spec = _unsealed(spec)
        regions = (await self._check(spec)).gateways[:PAYLOAD_COPIES]
        return _sealed(spec, "0" * 64, regions) if regions else spec

    async def may_relay(self, spec: TaskSpec) -> bool:
        """Return whether the federation may store a task's payload, without sending the payload.

        Raises:
            IntertieError: RESIDENCY_VIOLATION if no gateway may store it either.
        """
        return (await self._check(spec)).relay_allowed

    async def _check(self, spec: TaskSpec) -> CheckResidencyResponse:
        """Ask where a payload may go. The request carries only routing metadata."""
        await self._features.check(spec)
        constraints = constraints_of(spec)
        if not constraints.is_restricted:
            return CheckResidencyResponse(relay_allowed=True)
        key = (constraints, spec.placement)
        if key not in self._destinations:
            metadata = spec_to_pb(without_payload(spec))
            request = CheckResidencyRequest(parent=self._parent, spec=metadata)
            response = await self._connection.unary(TaskServiceStub, "CheckResidency", request)
            self._destinations[key] = response
        return self._destinations[key]

    async def _to_gateways(
        self, spec: TaskSpec, send: Callable[[Connection, str], Awaitable[None]]
    ) -> list[str]:
        """Call `send` for up to two gateways. Return their regions, or [] to use the federation."""
        destinations = await self._check(spec)
        done: list[str] = []
        errors: dict[str, IntertieError] = {}
        for region in list(destinations.gateways):
            try:
                await send(_gateway(self._connection, region, Scope.UPLOAD, self._parent), region)
            except IntertieError as exc:
                errors[region] = exc
                continue
            done.append(region)
            if len(done) == PAYLOAD_COPIES:
                break
        if errors and not done and not destinations.relay_allowed:
            raise next(iter(errors.values()))
        for region, failure in errors.items():
            if len(done) < PAYLOAD_COPIES:
                where = done[0] if done else "the federation"
                _log.warning("only %s stores the payload; %s: %s", where, region, failure.message)
            elif failure.reason is Reason.DIGEST_MISMATCH:
                _log.warning("skipped %s: %s", region, failure.message)
            if is_unavailable(failure) and region in destinations.gateways:
                destinations.gateways.remove(region)  # The rest of a batch skips it.
        return done


def _sealed(spec: TaskSpec, digest: str, regions: Sequence[str]) -> TaskSpec:
    ref = PayloadRef(sha256=digest, regions=tuple(regions), features=payload_features(spec))
    return changed(without_payload(spec), payload=ref)


def _unsealed(spec: TaskSpec) -> TaskSpec:
    """Drop the reference from a complete spec that was read back, because it may have changed."""
    is_complete = spec.payload is not None and with_placeholders(spec) != spec
    return changed(spec, payload=None) if is_complete else spec


def _gateway(connection: Connection, region: str, scope: Scope, name: str) -> Connection:
    gateway = connection.gateway(region, scope, name)
    retry_s = min(connection.timeouts.retry_s, GATEWAY_RETRY_S)
    gateway.timeouts = replace(connection.timeouts, retry_s=retry_s, outage_s=retry_s)
    return gateway


async def read_spec(connection: Connection, task: Task) -> TaskSpec:
    """Return the complete spec of a task, from any region that has its payload."""
    spec, name = task.spec, str(task.name)
    assert spec is not None, "GetTask returns the spec"
    if spec.payload is None or spec.payload.salt:
        return spec
    found = await connection.unary(
        TaskServiceStub, "LocatePayload", LocatePayloadRequest(name=name)
    )
    spec = changed(spec, payload=changed(spec.payload, regions=tuple(found.regions)))
    errors = []
    for region in dict.fromkeys([*(run.stored_at for run in task.runs[-1:]), *found.regions]):
        try:
            gateway = _gateway(connection, region, Scope.TASK, name)
            request = GetPayloadRequest(name=name)
            response = await gateway.unary(PayloadServiceStub, "GetPayload", request)
            return open_payload(spec, response.serialized_spec)
        except IntertieError as exc:
            errors.append(exc)
    raise next((exc for exc in errors if exc.reason is not Reason.NOT_FOUND), errors[0])


def read_result(
    connection: Connection, task: Task, region: str, method: str, request: Read
) -> AsyncGenerator[Any, None]:
    """Stream an output or a checkpoint blob from its region, directly if possible."""
    is_restricted = task.spec is not None and constraints_of(task.spec).is_restricted
    target = Target(region, Scope.TASK, request.name)
    return connection.gateways.read(target, method, request, is_confidential=is_restricted)


async def read_report(connection: Connection, task: Task, run: Run) -> RunUpdate:
    """Return the complete state of a run from its region."""
    target = Target(run.stored_at, Scope.TASK, str(task.name))
    report = await connection.gateways.report(target, run.n)
    if run.stored_at != run.region:
        check_listing(report, listing_digest(run.outputs), run.stored_at)
    return report


async def with_details(connection: Connection, task: Task, *, payload: bool) -> Task:
    """Fill in what regions withhold from the federation; see `Client.with_details`."""
    if task.spec is None or task.spec.payload is None:
        return task
    problems: set[str] = set()

    async def complete(run: Run) -> Run:
        if not run.is_redacted and not (payload and (run.outputs or run.image_digest)):
            return run
        try:
            report = await read_report(connection, task, run)
        except IntertieError as exc:
            problems.add(exc.message)
            return run
        # The run may have advanced, or the federation may have ended it by itself.
        if run.is_redacted and (report.state, report.outcome) == (run.state, run.outcome):
            run = changed(
                run,
                message=report.message,
                conditions=bounded_conditions(report.conditions),
                progress=bounded_progress(report.progress),
            )
        messages = iter(failure.message for failure in report.failures)
        return changed(
            run,
            is_redacted=False,
            failures=tuple(changed(f, message=next(messages, f.message)) for f in run.failures),
            outputs=report.outputs,
            logs=report.logs,
            image_digest=report.image_digest,
        )

    runs, spec = await asyncio.gather(*map(complete, task.runs)), task.spec
    if payload:
        try:
            spec = await read_spec(connection, task)
        except IntertieError as exc:
            problems.add(exc.message)
    for problem in sorted(problems):
        _log.warning("cannot show all details: %s", problem)
    message = task.message
    for before, after in zip(task.runs[::-1], runs[::-1], strict=True):
        if before.is_redacted and before.message:  # The message of a task quotes that of a run.
            message = message.replace(before.message, after.message)
    return changed(task, spec=spec, runs=tuple(runs), message=message)


async def check_repeated(
    connection: Connection, task: Task, sent: TaskSpec, spec: TaskSpec
) -> None:
    """Raise REQUEST_ID_REUSED if a repeated request returned a task with another payload.

    The federation cannot compare payloads. A client that cannot read the first one only warns.
    """
    if task.spec is None or task.spec.payload in (None, sent.payload):
        return
    try:
        stored = without_annotations(await read_spec(connection, task))
    except IntertieError as exc:
        _log.warning(
            "The request ID already created %s. Cannot check that it has the same command and "
            "files: %s",
            task.name,
            exc.message,
        )
        return
    spec = without_annotations(spec)
    repeated = with_payload(task.spec, changed(with_defaults(spec), payload=stored.payload))
    if repeated is None or changed(repeated, payload=stored.payload) != stored:
        raise error(
            Reason.REQUEST_ID_REUSED,
            f"The request ID already created {task.name}, with another command or other files.",
            remedy=REUSED_ID_REMEDY,
        )
