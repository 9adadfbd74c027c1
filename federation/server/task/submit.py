"""Submitting and cancelling: from a request to an event, and from its durable answer back.

Checks here are of the request alone; what depends on state is the core's. Items of a batch go to
the core at once, so they share a commit, and each has its own result.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol, TypeVar

from federation.domain.core import REQUESTS
from federation.domain.events import CancelTask, CreateTask
from federation.domain.tasks.blobs import blobs_of, digests_of
from federation.server.policy.ingress import Ingress
from federation.server.task.checkpoints import Checkpoints
from federation.server.task.reads import Tasks, parse_project
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import FieldViolation, IntertieError, Reason, error, invalid
from intertie.model.names import REQUEST_ID, TaskName, shard_of, task_id
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.validate import validate, with_defaults
from intertie.pki.identity import Identity
from intertie.ports import Clock, IdSource
from intertie.residency.areas import check_against
from intertie.runtime.commit_loop import CommitLoop, EventFactory, RequestKey
from intertie.runtime.effects import Replayed
from intertie.transport.status import status_of
from intertie.wire.canonical import check_size, encode_spec, read_spec, request_digest, spec_sha256
from intertie.wire.tasks import spec_from_pb

T = TypeVar("T")

MAX_BATCH = 1_000
MAX_REASON = 1_000
STRETCH = 20
"""Specs that are read at a stretch. Then whatever else waits has its turn: above all the core, so
that one batch is read while another is written."""

Question = tuple[EventFactory, RequestKey]
"""What to ask the core, and under which request_id."""
_UNSUPPORTED_ORDER = "is not served by this version"


class Uploads(Protocol):
    """What projects have uploaded, see `federation.server.blob.rights`."""

    async def missing(self, project: str, digests: Iterable[str]) -> frozenset[str]:
        """The digests that a project has not uploaded."""
        ...


class Submissions:
    """Makes and ends tasks.

    Args:
        pump: the core.
        tasks: reads, for what a replayed request made.
        uploads: a task names only what its project has uploaded.
        checkpoints: resolves `resume_from`.
        clock: the time, for tasks that are checked and not created.
        ids: makes the ids of tasks.
        ingress: decides whether the replicas may store a payload.
    """

    def __init__(
        self,
        pump: CommitLoop,
        tasks: Tasks,
        uploads: Uploads,
        checkpoints: Checkpoints,
        clock: Clock,
        ids: IdSource,
        ingress: Ingress,
    ) -> None:
        self._pump = pump
        self._tasks = tasks
        self._uploads = uploads
        self._checkpoints = checkpoints
        self._clock = clock
        self._ids = ids
        self._ingress = ingress
        self._reading = asyncio.Lock()

    def check_areas(self, spec: TaskSpec) -> None:
        """Refuse zones and data classes that the policy does not know."""
        check_against(self._ingress.policy(), spec)

    async def create(self, request: pb.CreateTaskRequest, caller: Identity, principal: str) -> Task:
        """Create one task or array; durable when it returns. The first task of an array."""
        project = parse_project(request.parent)
        if request.submitter_signature:
            raise invalid("submitter_signature", _UNSUPPORTED_ORDER, remedy="Leave it out.")
        asked = self._allowed(_valid(_read(request)), project)
        if request.pending_uploads and not request.validate_only:
            raise invalid("pending_uploads", "needs validate_only", remedy="Upload them first.")
        relays = await self._ingress.check(project, asked)
        pending = request.pending_uploads
        (spec,) = await self._uploaded(project, [request.request_id], [asked], pending)
        if isinstance(spec, IntertieError):
            raise spec
        source = await self._source(project, request.request_id, spec)
        if request.validate_only:
            return self._checked(request, project, spec, principal)
        digest = request_digest(request)
        must_match = request.fail_if_unmatched
        make, claim = self._question(
            project,
            request.request_id,
            digest,
            spec,
            str(caller),
            principal,
            relays,
            source,
            must_match,
        )
        return await self._made(await self._pump.call(make, claim))

    async def create_batch(
        self, request: pb.BatchCreateTasksRequest, caller: Identity, principal: str
    ) -> pb.BatchCreateTasksResponse:
        """Create many; each item succeeds or fails by itself."""
        project = parse_project(request.parent)
        if request.submitter_signature:
            raise invalid("submitter_signature", _UNSUPPORTED_ORDER, remedy="Leave it out.")
        if not 1 <= len(request.requests) <= MAX_BATCH:
            raise error(
                Reason.TOO_LARGE if request.requests else Reason.INVALID_FIELD,
                f"requests: {len(request.requests)} items; 1 to {MAX_BATCH} are allowed.",
                remedy="Cut the batch.",
            )
        actor = str(caller)
        items = request.requests
        specs = await self._specs(items, project)
        specs = await self._uploaded(project, [item.request_id for item in items], specs)
        read = [
            await self._item(item, spec, project, actor, principal)
            for item, spec in zip(items, specs, strict=True)
        ]
        asked = [question for question in read if not isinstance(question, IntertieError)]
        answers = iter(await self._pump.call_batch(asked))
        response = pb.BatchCreateTasksResponse()
        add = response.results.add
        for question in read:
            _fill(add(), question if isinstance(question, IntertieError) else next(answers))
        return response

    async def cancel(self, request: pb.CancelTaskRequest, caller: Identity) -> Task:
        """Ask that a task end; an end that has come already is told, not changed."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        if len(request.reason) > MAX_REASON:
            raise invalid("reason", f"is over {MAX_REASON} characters")
        digest = request_digest(request)

        def make(correlation_id: int) -> CancelTask:
            return CancelTask(
                correlation_id=correlation_id,
                id=name.id,
                project=name.project,
                reason=request.reason,
                actor=str(caller),
                request_id=request.request_id,
                request_digest=digest,
                etag=request.etag,
            )

        claim = (REQUESTS, f"{name.project}/{request.request_id}", digest)
        try:
            answer = await self._pump.call(make, claim)
        except IntertieError as problem:
            if problem.reason is not Reason.NOT_FOUND:
                raise
            return _already_over(await self._tasks.get(name))
        return await self._made(answer)

    # --- one item --------------------------------------------------------------------------------

    def _allowed(self, spec: TaskSpec, project: str) -> TaskSpec:
        self.check_areas(spec)
        check_spec_project(spec, project)
        return with_defaults(spec)

    async def _uploaded(
        self,
        project: str,
        request_ids: Sequence[str],
        specs: Sequence[TaskSpec | IntertieError],
        pending: Iterable[str] = (),
    ) -> Sequence[TaskSpec | IntertieError]:
        """The specs; in the place of each that names what the project has not uploaded, an error.

        But a repeated request made its task then, and is answered with it.
        """
        named: set[str] = set()
        for spec in specs:
            if isinstance(spec, TaskSpec):
                named |= digests_of(spec)
        named.difference_update(pending)
        missing = await self._uploads.missing(project, named) if named else frozenset[str]()
        if not missing:
            return specs
        names = [(REQUESTS, f"{project}/{id_}") for id_ in request_ids if REQUEST_ID.fullmatch(id_)]
        made = await self._pump.store.claims(names)
        return [
            spec
            if isinstance(spec, IntertieError) or (REQUESTS, f"{project}/{request_id}") in made
            else _not_uploaded(project, spec, missing) or spec
            for request_id, spec in zip(request_ids, specs, strict=True)
        ]

    async def _specs(
        self, items: Sequence[pb.BatchCreateTasksItem], project: str
    ) -> Sequence[TaskSpec | IntertieError]:
        """The specs of a batch, by stretches; one batch at a time, or their stretches would add up.

        Step by step for all items, not item by item: while the processor has the code of one step
        at hand, an item takes three quarters of the time.
        """
        specs: list[TaskSpec | IntertieError] = []
        async with self._reading:
            for start in range(0, len(items), STRETCH):
                part = _each(_read, items[start : start + STRETCH])
                part = _each(_valid, part)
                specs += _each(lambda spec: self._allowed(spec, project), part)
                await asyncio.sleep(0)
        return specs

    async def _source(self, project: str, request_id: str, spec: TaskSpec) -> Task | None:
        """The task to resume from. A repeated request needs none: it is answered with its task."""
        if not spec.resume_from:
            return None
        check_request_id(request_id)
        if await self._pump.store.claims([(REQUESTS, f"{project}/{request_id}")]):
            return None
        return await self._checkpoints.source(project, spec)

    async def _item(
        self,
        item: pb.BatchCreateTasksItem,
        spec: TaskSpec | IntertieError,
        project: str,
        actor: str,
        principal: str,
    ) -> Question | IntertieError:
        if isinstance(spec, IntertieError):
            return spec
        try:
            relays = await self._ingress.check(project, spec)
            digest = request_digest(item)
            source = await self._source(project, item.request_id, spec)
            return self._question(
                project, item.request_id, digest, spec, actor, principal, relays, source
            )
        except IntertieError as problem:
            return problem

    def _question(
        self,
        project: str,
        request_id: str,
        digest: str,
        spec: TaskSpec,
        actor: str,
        principal: str,
        relays: tuple[str, ...],
        source: Task | None,
        must_match: bool = False,
    ) -> Question:
        check_request_id(request_id)
        shard = shard_of(project, request_id)
        uuid7 = self._ids.uuid7
        if spec.array:
            # Lists run from the highest ID down; this puts the members in the order of their index.
            ids = tuple(sorted((task_id(shard, uuid7()) for _ in range(spec.array)), reverse=True))
            sha256 = spec_sha256(spec)
        else:
            ids, sha256 = (task_id(shard, uuid7()),), ""

        def make(correlation_id: int) -> CreateTask:
            return CreateTask(
                correlation_id=correlation_id,
                project=project,
                ids=ids,
                spec=spec,
                spec_sha256=sha256,
                principal=principal,
                actor=actor,
                request_id=request_id,
                request_digest=digest,
                fail_if_unmatched=must_match,
                relays=relays,
                source=source,
            )

        return make, (REQUESTS, f"{project}/{request_id}", digest)

    def _checked(
        self, request: pb.CreateTaskRequest, project: str, spec: TaskSpec, principal: str
    ) -> Task:
        """What `validate_only` answers: the task as it would be, without a name of its own."""
        check_request_id(request.request_id)
        count = max(1, spec.array)
        refusal = self._tasks.core.refusal(project, spec, count, request.fail_if_unmatched)
        if refusal is not None:
            raise refusal
        now_ms = self._clock.now().utc_ms
        return Task(
            project=project,
            id="",
            spec=spec,
            principal=principal,
            request_id=request.request_id,
            created_ms=now_ms,
            updated_ms=now_ms,
        )

    async def _made(self, answer: object) -> Task:
        if isinstance(answer, Replayed):
            return await self._tasks.get(TaskName.parse(answer.result))
        assert isinstance(answer, Task), f"a {type(answer).__name__} as answer"
        return answer


def _read(request: pb.CreateTaskRequest | pb.BatchCreateTasksItem) -> TaskSpec:
    if not request.canonical_spec:
        spec = spec_from_pb(request.spec)
        check_size(encode_spec(spec))
        return spec
    if request.HasField("spec"):
        raise invalid("canonical_spec", "stands in the place of spec: give one of them")
    check_size(request.canonical_spec)
    return read_spec(request.canonical_spec)


def _valid(spec: TaskSpec) -> TaskSpec:
    validate(spec)
    return spec


def _each(
    step: Callable[[T], TaskSpec], values: Iterable[T | IntertieError]
) -> list[TaskSpec | IntertieError]:
    """The results of a step; an error stays in the place of its value."""
    results: list[TaskSpec | IntertieError] = []
    for value in values:
        try:
            results.append(value if isinstance(value, IntertieError) else step(value))
        except IntertieError as problem:
            results.append(problem)
    return results


def _not_uploaded(project: str, spec: TaskSpec, missing: AbstractSet[str]) -> IntertieError | None:
    """The error for a spec that names missing blobs; None if it names none of them."""
    named = [(field, sha256) for field, sha256, _ in blobs_of(spec) if sha256 in missing]
    if not named:
        return None
    field, sha256 = named[0]
    more = f", nor {len(named) - 1} more" if len(named) > 1 else ""
    return error(
        Reason.INVALID_FIELD,
        f"{field}: projects/{project} has not uploaded {sha256}{more}.",
        remedy="Leave the digest out and name the file: `intertie submit` and the SDK's"
        " `create_task` upload what lies beside the task file. Other clients call"
        " BlobService.UploadBlob first.",
        fields=[FieldViolation(f, "the project has not uploaded this blob") for f, _ in named],
        metadata={"sha256": sha256},
    )


def _fill(result: pb.BatchCreateTasksResult, answer: object) -> None:
    if isinstance(answer, Task):
        result.task = str(answer.name)
    elif isinstance(answer, Replayed):
        result.task = answer.result
    else:
        assert isinstance(answer, IntertieError), f"a {type(answer).__name__} as answer"
        result.status.CopyFrom(status_of(answer))


def _already_over(task: Task) -> Task:
    """Cancelling what is cancelled changes nothing; what ended otherwise cannot be cancelled."""
    if task.state is TaskState.CANCELLED:
        return task
    raise error(
        Reason.WRONG_STATE,
        f"{task.name} has ended already: it is {task.state.value}.",
        remedy="Nothing is left to cancel.",
        metadata={"resource": str(task.name), "state": task.state.value},
    )


def check_spec_project(spec: TaskSpec, project: str) -> None:
    """Raise INVALID_FIELD if a spec names another project than its request."""
    if spec.project and spec.project != project:
        raise invalid("project", f"{spec.project} is not the project of the request")


def check_request_id(request_id: str) -> None:
    """Refuse what is no UUID in lower case."""
    if not REQUEST_ID.fullmatch(request_id):
        raise invalid(
            "request_id",
            f"{request_id[:60]!r} is not a UUID in lower case",
            remedy="Make a new UUID for each request, and keep it when you repeat the request.",
        )
