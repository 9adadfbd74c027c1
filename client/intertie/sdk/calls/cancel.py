"""Cancel many tasks in batches."""

from collections.abc import Callable, Sequence

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import IdSource
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.arrays import array_id_of
from intertie.model.names import TaskName, order_of_id
from intertie.model.task import Task
from intertie.sdk.connection import Connection
from intertie.transport.status import error_of
from intertie.wire.tasks import task_from_pb

MAX_ITEMS = 500
_ITEM_REASONS = (Reason.NOT_FOUND, Reason.PERMISSION_DENIED, Reason.WRONG_STATE, Reason.TOO_LARGE)
"""The errors of CancelTask that say nothing about the next task."""


class BatchCanceller:
    """Cancels tasks of one project. See `Client.cancel_tasks`."""

    def __init__(self, connection: Connection, parent: str, ids: IdSource) -> None:
        self._connection = connection
        self._parent = parent
        self._ids = ids

    async def cancel(
        self, names: Sequence[str], reason: str, on_progress: Callable[[int], None] | None
    ) -> list[Task | IntertieError]:
        """Return one result for each name, in order."""
        # The end of a task fails those that depend on it, and they are always newer. So the newest
        # go first, and a batch is sent only after the previous one.
        ordered = sorted(dict.fromkeys(names), key=_age_key, reverse=True)
        results: dict[str, Task | IntertieError] = {}
        for start in range(0, len(ordered), MAX_ITEMS):
            batch = ordered[start : start + MAX_ITEMS]
            request = pb.BatchCancelTasksRequest(parent=self._parent)
            for name in batch:
                request.requests.add(name=name, reason=reason, request_id=self._ids.uuid7())
            results.update(zip(batch, await self._send(request), strict=True))
            if on_progress is not None:
                on_progress(len(results))
        return [results[name] for name in names]

    async def _send(self, request: pb.BatchCancelTasksRequest) -> list[Task | IntertieError]:
        response = await self._connection.unary(TaskServiceStub, "BatchCancelTasks", request)
        results: list[Task | IntertieError] = []
        for item, result in zip(request.requests, response.results, strict=True):
            if result.HasField("status"):
                results.append(error_of(result.status))
            elif result.HasField("task"):
                results.append(task_from_pb(result.task))
            else:
                results.append(await self._get(item.name))
        return results

    async def _get(self, name: str) -> Task | IntertieError:
        request = pb.GetTaskRequest(name=name)
        try:
            task = task_from_pb(await self._connection.unary(TaskServiceStub, "GetTask", request))
        except IntertieError as exc:
            if exc.reason not in _ITEM_REASONS:
                raise
            return exc
        return changed(task, spec=None)


def _age_key(name: str) -> str:
    """Return a key that sorts tasks by their submission. The members of an array are equal."""
    return order_of_id(array_id_of(TaskName.parse(name).id))
