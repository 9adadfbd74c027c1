"""List, for a region, the runs that hold the outputs that one of its tasks reads."""

from federation.domain.rows import scope_of
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import Reason, error
from intertie.identity.identity import Identity
from intertie.model.listings import listing_digest
from intertie.model.names import TaskName
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.states import TaskState
from intertie.model.task import Producer, Run, Task
from intertie.model.validate.requests import max_written_bytes

PAGE = 200


async def list_producers(
    tasks: TaskReader, request: pb.ListProducersRequest, caller: Identity
) -> pb.ListProducersResponse:
    """Serve ListProducers. Raises NOT_FOUND, and WRONG_STATE if the outputs are not ready."""
    task = await tasks.get_for(TaskName.parse(request.name), caller, request.consumer)
    partial = await _partial_array(tasks, task, request.consumer)
    if partial is None and task.state is not TaskState.SUCCEEDED:
        raise error(Reason.WRONG_STATE, f"The upstream task {task.name} is {task.state}.")
    if task.members is None:
        return pb.ListProducersResponse(producers=[_producer(tasks, task)])
    page = await tasks.page(scope_of(task.project, task.id), request.page_token, PAGE)
    members = [member for _, member in page if member.state is TaskState.SUCCEEDED]
    if partial is not None and task.ended_ms != partial.ended_ms:
        # The array was retried. All ranks and attempts of the consumer must read the same members.
        members = [member for member in members if member.ended_ms <= partial.ended_ms]
    return pb.ListProducersResponse(
        producers=[_producer(tasks, member) for member in members],
        array_size=partial.succeeded if partial else task.members.succeeded,
        next_page_token=page[-1][0] if len(page) == PAGE else "",
    )


async def _partial_array(tasks: TaskReader, upstream: Task, consumer: str) -> Producer | None:
    """Return the consumer's record of an array, if it started without some of the members."""
    if upstream.members is None or not consumer:
        return None
    producers = (await tasks.get(TaskName.parse(consumer, "consumer"))).producers
    return next((each for each in producers if each.task == upstream.id and each.succeeded), None)


def _producer(tasks: TaskReader, task: Task) -> pb.ProducerRuns:
    continued = superseded_runs(task)
    return pb.ProducerRuns(
        task=str(task.name),
        display_name=task.display_name,
        index=task.index,
        runs=[_location(tasks.readable(task, run), continued) for run in result_runs(task)],
        max_run_bytes=max_written_bytes(task.spec) if task.spec else 0,
    )


def _location(run: Run, continued: set[int]) -> pb.RunLocation:
    digest = "" if run.stored_at == run.region else listing_digest(run.outputs)
    return pb.RunLocation(
        n=run.n, region=run.stored_at, listing_sha256=digest, is_continued=run.n in continued
    )
