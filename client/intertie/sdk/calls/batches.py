"""Submit many tasks in concurrent batches that are limited by count and size."""

from collections.abc import Sequence

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.spec import TaskSpec
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.payloads import MAX_CONCURRENT, check_repeated
from intertie.sdk.connection import Connection
from intertie.sdk.resources import Created
from intertie.transport.status import error_of
from intertie.wire.tasks import task_from_pb

MAX_ITEMS = 500
MAX_BYTES = 2 << 20
"""Maximum size of a batch. The server accepts messages of up to 4 MiB."""
IN_FLIGHT = 4


class BatchSubmitter:
    """Creates tasks of one project in batches. A failed batch is retried unchanged."""

    def __init__(self, connection: Connection, parent: str) -> None:
        self._connection = connection
        self._parent = parent

    async def create(self, specs: Sequence[bytes], request_ids: Sequence[str]) -> list[Created]:
        """Submit canonically encoded specs and return one result per spec, in order."""
        assert len(specs) == len(request_ids), "each spec needs a request_id"
        requests = iter(self._split(specs, request_ids))
        results: dict[int, list[Created]] = {}
        numbered = enumerate(requests)

        async def send_batches() -> None:
            for index, request in numbered:
                results[index] = await self._send(request)

        await run_concurrently(send_batches() for _ in range(IN_FLIGHT))
        return [created for index in sorted(results) for created in results[index]]

    async def refuse_changed_payloads(
        self,
        results: Sequence[Created],
        prepared: Sequence[TaskSpec | IntertieError],
        specs: Sequence[TaskSpec],
    ) -> list[Created]:
        """Return `results` with an error for each restricted task that fails `check_repeated`.

        `prepared` is what `PayloadSender.send_all` has returned for `specs`.
        """
        checked = list(results)
        pending = enumerate(zip(results, prepared, specs, strict=True))

        async def check_pending() -> None:
            for index, (result, sent, spec) in pending:
                if not result.task or isinstance(sent, IntertieError) or sent.payload is None:
                    continue
                request = pb.GetTaskRequest(name=result.task)
                try:
                    task = await self._connection.unary(TaskServiceStub, "GetTask", request)
                    await check_repeated(self._connection, task_from_pb(task), sent, spec)
                except IntertieError as exc:
                    # After other errors the task may well run, so it must not count as refused.
                    if exc.reason not in (Reason.REQUEST_ID_REUSED, Reason.NOT_FOUND):
                        raise
                    checked[index] = Created(error=exc)

        await run_concurrently(check_pending() for _ in range(MAX_CONCURRENT))
        return checked

    def _split(
        self, specs: Sequence[bytes], request_ids: Sequence[str]
    ) -> list[pb.BatchCreateTasksRequest]:
        requests: list[pb.BatchCreateTasksRequest] = []
        size = 0
        for spec, request_id in zip(specs, request_ids, strict=True):
            length = len(spec) + len(request_id) + 16
            full = requests and (
                len(requests[-1].requests) == MAX_ITEMS or size + length > MAX_BYTES
            )
            if not requests or full:
                requests.append(pb.BatchCreateTasksRequest(parent=self._parent))
                size = 0
            requests[-1].requests.add(canonical_spec=spec, request_id=request_id)
            size += length
        return requests

    async def _send(self, request: pb.BatchCreateTasksRequest) -> list[Created]:
        response = await self._connection.unary(TaskServiceStub, "BatchCreateTasks", request)
        return [
            Created(result.task) if result.task else Created(error=error_of(result.status))
            for result in response.results
        ]
