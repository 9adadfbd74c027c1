"""Submit tasks.

This module validates the request. Checks that depend on state are in the core. The items of a batch
reach the core together and share a commit, but each has its own result.
"""

import asyncio
import copy
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol
from weakref import WeakValueDictionary

from federation.domain.events import CreateTask
from federation.domain.ownership import AccessKind
from federation.domain.rows import REQUESTS
from federation.domain.task_state.descendants import child_spec, is_visible, task_of_run
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.tasks.blobs import blobs_of
from federation.domain.tasks.provenance import untrusted_writer_error
from federation.domain.tasks.residency_checks import check_against
from federation.server.ownership import (
    Ownership,
)
from federation.server.policy.ingress import Ingress
from federation.server.task.checkpoints import CheckpointReader
from federation.server.task.reader import TaskReader, parse_project
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1 import task_spec_pb2
from intertie.base.interfaces import Clock, IdSource
from intertie.base.sparse import without_defaults
from intertie.base.values import Value, changed
from intertie.errors import FieldViolation, IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.model.code import CODE_FIELDS, restricted_code_error, with_code
from intertie.model.dependencies import (
    COUNTERPART,
    check_can_succeed,
    references,
    satisfies,
    upstreams_of,
)
from intertie.model.inputs import volume_requirements
from intertie.model.names import REQUEST_ID, TASK_ID, TaskName, shard_of, task_id
from intertie.model.run_record import GIT_COMMIT_VARIABLE, without_annotations
from intertie.model.secrets import secret_names
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task, WorkspaceChanges
from intertie.model.validate import validation_steps
from intertie.model.validate.counterparts import check_counterparts
from intertie.model.validate.credentials import credential_steps
from intertie.model.validate.defaults import with_defaults
from intertie.model.validate.workspaces import check_new_inputs
from intertie.model.workspaces import Workspace
from intertie.rules.residency.inheritance import inherit_residency
from intertie.rules.residency.trust import with_project_residency
from intertie.transport.status import status_of
from intertie.wire.canonical import (
    check_request_id,
    check_size,
    encode_spec,
    read_spec,
    request_digest,
)
from intertie.wire.tasks import requested_spec
from serverlib.rpc import call
from serverlib.rpc.layers.authorization import denied_to_run
from serverlib.rpc.shares import is_limited, wait_for_credit
from serverlib.rpc.slices import Slices
from serverlib.runtime.commit_loop import CommitLoop, EventFactory, RequestKey
from serverlib.runtime.effects import Replayed

MAX_BATCH = 1_000
MAX_REASON = 1_000
MAX_IN_PROGRESS = 2_000
"""Items of one project. Its further batches wait, so that others do not queue behind them."""
LIMITED_BATCH = 20
"""Items that reach the core together while other projects wait, to keep its steps short."""

CoreRequest = tuple[EventFactory, RequestKey]
"""A factory for the core's request event, and the idempotency key of the request."""


class _Submission(Value, frozen=True, kw_only=True):
    """One task of a request, with what the server has found out about it so far.

    Attributes:
        relays: The jurisdictions that its payload passes through.
        digest: What a repetition of the request must match.
        source: The task that it resumes from.
        upstream: The tasks that it depends on.
    """

    project: str
    request_id: str
    actor: str
    principal: str
    spec: TaskSpec
    relays: tuple[str, ...]
    digest: str
    must_match: bool = False
    is_dry_run: bool = False
    source: Task | None = None
    upstream: tuple[Task, ...] = ()


class Uploads(Protocol):
    """The blobs that projects have uploaded. See `federation.server.blob_access`."""

    async def discard_new(self, project: str, spec: TaskSpec) -> None:
        """Delete those files of a spec that no accepted spec has named."""
        ...

    async def missing(self, project: str, specs: Collection[TaskSpec]) -> set[str]:
        """Return the digests in specs that a project has not uploaded."""
        ...


class Submissions:
    """Serves CreateTask and BatchCreateTasks.

    Args:
        commit_loop: Submits requests to the core.
        tasks: Reads tasks, to answer repeated requests.
        ownership: Authorizes references to the work of other members.
        uploads: Checks that the project has uploaded the task's files.
        checkpoints: Resolves `resume_from`.
        clock: Timestamps the results of `validate_only`.
        ids: Generates task IDs.
        ingress: Checks that the replicas may store the payload.
        admit_secrets: Checks that a project has a spec's secrets, and applies their bounds.
        check_writers: Checks that the writers of a checkpoint may have its task's secrets.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        ownership: Ownership,
        uploads: Uploads,
        checkpoints: CheckpointReader,
        clock: Clock,
        ids: IdSource,
        ingress: Ingress,
        admit_secrets: Callable[[str, TaskSpec], Awaitable[TaskSpec]],
        check_writers: Callable[[Task], Awaitable[None]],
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._ownership = ownership
        self._uploads = uploads
        self._checkpoints = checkpoints
        self._clock = clock
        self._ids = ids
        self._ingress = ingress
        self._admit_secrets = admit_secrets
        self._check_writers = check_writers
        self._parse_locks = WeakValueDictionary[str, asyncio.Lock]()
        self._in_progress: Counter[str] = Counter()
        self._batch_done = asyncio.Condition()

    def check_areas(self, spec: TaskSpec) -> None:
        """Reject zones and data classes that the residency policy does not define."""
        check_against(self._ingress.policy(), spec)

    def with_project_residency(self, project: str, spec: TaskSpec) -> TaskSpec:
        """Apply the limits of the project and of the submitting run. A client could omit them."""
        if run := call.calling_run():
            core = self._tasks.core
            parent = task_of_run(core.tasks.live, run, core.ledger.is_submit_withdrawn)
            spec = child_spec(spec, spec_of(parent), self._ingress.policy())
        trust = self._tasks.core.projects.trust(project)
        return with_project_residency(spec, trust, self._ingress.policy())

    async def admit(self, project: str, spec: TaskSpec) -> TaskSpec:
        """Check a spec's volumes and secrets, and return it with the bounds of both."""
        # Secrets come last: they can fill in `placement.only`, which is then not the user's choice.
        spec = self._tasks.core.admission.with_volume_placement(project, spec)
        return await self._admit_secrets(project, spec)

    async def create(
        self,
        request: pb.CreateTaskRequest,
        caller: Identity,
        principal: str,
        store_blobs: Callable[[], Awaitable[None]] | None = None,
    ) -> Task:
        """Create a task or an array. Return it after it is committed.

        `store_blobs` stores the files that came with the request, if residency allows that.
        """
        # 1. Read and validate the spec. Nothing is stored for an invalid one.
        project = parse_project(request.parent)
        spec = await self._read_spec(request, project, Slices())
        if request.pending_uploads and not request.validate_only:
            raise invalid("pending_uploads", "needs validate_only", remedy="Upload them first.")

        # 2. Check residency before the files, because they may not be allowed to stay here.
        try:
            relays = await self._ingress.check(project, spec)
        except IntertieError as exc:
            if not request.validate_only:
                await self._discard_if_misplaced(project, spec, exc)
            raise

        # 3. Store the files that came with the request, and check that all others are here.
        if store_blobs is not None:
            if spec.payload is not None:
                raise invalid("blobs", "must be empty, because regions store the task's payload")
            await store_blobs()
        await self._check_files(request, project, spec)

        # 4. Resolve what the spec refers to. That can change it, so the digest comes first.
        submission = _Submission(
            project=project,
            request_id=request.request_id,
            actor=str(caller),
            principal=principal,
            spec=spec,
            relays=relays,
            digest=_digest(request, spec),
            must_match=request.fail_if_unmatched,
            is_dry_run=request.validate_only,
        )
        submission = await self._resolved(submission)
        if submission.is_dry_run:
            return self._dry_run_task(submission)

        # 5. Let the core admit the task, and reply only after its commit.
        reply = await self._commit_loop.call(*self._core_request(submission))
        return await self._task_of_reply(reply)

    async def create_batch(
        self, request: pb.BatchCreateTasksRequest, caller: Identity, principal: str
    ) -> pb.BatchCreateTasksResponse:
        """Create several tasks. Each item succeeds or fails independently."""
        project = parse_project(request.parent)
        check_batch_size(len(request.requests))
        size, in_progress = len(request.requests), self._in_progress
        async with self._batch_done:
            await self._batch_done.wait_for(lambda: in_progress[project] + size <= MAX_IN_PROGRESS)
            in_progress[project] += size
        try:
            response = pb.BatchCreateTasksResponse()
            slices = Slices()
            while (start := len(response.results)) < size:
                await wait_for_credit()
                items = request.requests[start : start + (LIMITED_BATCH if is_limited() else size)]
                for reply in await self._create_batch(items, project, str(caller), principal):
                    _fill_result(response.results.add(), reply)
                    await slices.pause()
            return response
        finally:
            in_progress[project] -= size
            async with self._batch_done:
                self._batch_done.notify_all()

    async def _create_batch(
        self, items: Sequence[pb.BatchCreateTasksItem], project: str, actor: str, principal: str
    ) -> Sequence[object]:
        slices = Slices()
        requested = await self._read_specs(items, project, slices)
        # This comes first, because the check of the uploads keeps the files of each spec.
        relays = [await self._relays_of(project, spec) for spec in requested]
        specs: Sequence[TaskSpec | IntertieError] = [
            found if isinstance(found, IntertieError) else spec
            for spec, found in zip(requested, relays, strict=True)
        ]
        specs = await self._check_uploads(project, [item.request_id for item in items], specs)
        specs = await self._check_payloads(project, specs)
        read: list[CoreRequest | IntertieError] = []
        for item, original, spec, found in zip(items, requested, specs, relays, strict=True):
            if isinstance(found, IntertieError):
                await self._discard_if_misplaced(project, original, found)
                read.append(found)
            elif isinstance(spec, IntertieError):
                read.append(spec)
            else:
                submission = _Submission(
                    project=project,
                    request_id=item.request_id,
                    actor=actor,
                    principal=principal,
                    spec=spec,
                    relays=found,
                    digest=_digest(item, spec),
                )
                read.append(await self._batch_item(submission))
            await slices.pause()
        accepted = [
            core_request for core_request in read if not isinstance(core_request, IntertieError)
        ]
        answers = iter(await self._commit_loop.call_batch(accepted))
        return [each if isinstance(each, IntertieError) else next(answers) for each in read]

    # --- one item --------------------------------------------------------------------------------

    async def _read_spec(
        self, request: pb.CreateTaskRequest | pb.BatchCreateTasksItem, project: str, slices: Slices
    ) -> TaskSpec:
        """Return the valid spec of a request, with its defaults."""
        spec = await _parse_spec(request, slices)
        await slices.run(validation_steps(spec))
        await slices.run(credential_steps(spec))
        self.check_areas(spec)
        restricted = self.with_project_residency(project, spec)
        if spec.payload is not None and restricted.residency != spec.residency:
            # Gateways decide who may read a payload by the residency that it was stored with.
            raise error(
                Reason.RESIDENCY_VIOLATION,
                "residency: the payload was stored with a weaker residency than the project's.",
                remedy="Submit it again, with the residency that CheckResidency returns.",
            )
        check_spec_project(spec, project)
        spec = with_defaults(restricted)
        await self._ownership.check_spec(project, spec)
        return spec

    async def _relays_of(
        self, project: str, spec: TaskSpec | IntertieError
    ) -> tuple[str, ...] | IntertieError:
        """Return the result of `Ingress.check` for an item of a batch, or its error."""
        if isinstance(spec, IntertieError):
            return spec
        try:
            return await self._ingress.check(project, spec)
        except IntertieError as exc:
            return exc

    async def _discard_if_misplaced(
        self, project: str, spec: TaskSpec | IntertieError, refusal: IntertieError
    ) -> None:
        """Delete the new files of a refused spec. Their uploads did not name its residency."""
        if isinstance(spec, TaskSpec) and refusal.reason is Reason.RESIDENCY_VIOLATION:
            await self._uploads.discard_new(project, spec)

    async def _check_files(
        self, request: pb.CreateTaskRequest, project: str, spec: TaskSpec
    ) -> None:
        """Apply `_check_uploads` and `_check_payloads` to a single task, and raise their error."""
        pending = request.pending_uploads
        (checked,) = await self._check_uploads(project, [request.request_id], [spec], pending)
        if not request.validate_only:
            (checked,) = await self._check_payloads(project, [checked])
        if isinstance(checked, IntertieError):
            raise checked

    async def _check_uploads(
        self,
        project: str,
        request_ids: Sequence[str],
        specs: Sequence[TaskSpec | IntertieError],
        pending: Iterable[str] = (),
    ) -> Sequence[TaskSpec | IntertieError]:
        """Replace each spec that references a missing blob with an error.

        Repeated requests are exempt, because they return the task that already exists.
        """
        public = [spec for spec in specs if isinstance(spec, TaskSpec) and spec.payload is None]
        missing = (await self._uploads.missing(project, public)).difference(pending)
        if not missing:
            return specs
        names = [(REQUESTS, f"{project}/{id_}") for id_ in request_ids if REQUEST_ID.fullmatch(id_)]
        existing = await self._commit_loop.store.claims(names)
        return [
            spec
            if isinstance(spec, IntertieError) or (REQUESTS, f"{project}/{request_id}") in existing
            else _not_uploaded(project, spec, missing) or spec
            for request_id, spec in zip(request_ids, specs, strict=True)
        ]

    async def _check_payloads(
        self, project: str, specs: Sequence[TaskSpec | IntertieError]
    ) -> Sequence[TaskSpec | IntertieError]:
        """If a run submits, replace each spec with an error whose payload it may not read.

        Its region knows the digests of other tasks, and gateways serve a payload by its digest.
        """
        run = call.calling_run()
        if run is None or not any(map(_payload_digest, specs)):
            return specs
        # One task is enough: if the run can see it, the run can already read its payload.
        tasks = await self._tasks.by_payload(project, set(map(_payload_digest, specs)))
        hidden = {digest for digest, task in tasks.items() if not is_visible(task, run)}
        refusal = denied_to_run("use the payload of another task")
        return [refusal if _payload_digest(spec) in hidden else spec for spec in specs]

    async def _read_specs(
        self, items: Sequence[pb.BatchCreateTasksItem], project: str, slices: Slices
    ) -> Sequence[TaskSpec | IntertieError]:
        """Read the specs of a batch. An error takes the place of its spec.

        The lock admits one batch of a project at a time, so that the core can commit one batch
        while the next is read, and other projects wait for only one slice.
        """
        specs: list[TaskSpec | IntertieError] = []
        async with self._parse_locks.setdefault(project, asyncio.Lock()):
            for item in items:
                try:
                    specs.append(await self._read_spec(item, project, slices))
                except IntertieError as exc:
                    specs.append(exc.with_traceback(None))
                await slices.pause()
        return specs

    async def _resolved(self, submission: _Submission) -> _Submission:
        """Check the secrets, volumes and other tasks that a spec names, and add them.

        A repeated request is left as it is, so it succeeds even if those have changed since.
        """
        project, spec = submission.project, submission.spec
        check_request_id(submission.request_id)
        is_bound = bool(secret_names(spec.run) or volume_requirements(spec, project))
        if not (is_bound or spec.resume_from or upstreams_of(spec)):
            return submission
        if await self._commit_loop.store.claims([(REQUESTS, f"{project}/{submission.request_id}")]):
            return submission
        if is_bound:
            spec = await self.admit(project, spec)
        source = None
        if spec.resume_from:
            source = await self._checkpoints.source(project, spec)
            await self._check_consent(source, spec)
        upstream: tuple[Task, ...] = ()
        if upstreams_of(spec):
            upstream = await self._checked_upstream(project, spec, is_dry_run=submission.is_dry_run)
        return changed(submission, spec=spec, source=source, upstream=upstream)

    async def _check_consent(self, source: Task, spec: TaskSpec) -> None:
        resumed = changed(source, id="", spec=spec, user=call.caller().name)
        if problem := untrusted_writer_error(resumed, self._tasks.core.router):
            raise problem
        await self._check_writers(resumed)

    async def check_start_inputs(self, task: Task, changes: WorkspaceChanges) -> tuple[Task, ...]:
        """Return the upstream tasks of a workspace whose start changes its inputs, or else none."""
        old = spec_of(task)
        new = changes.applied_to(Workspace(task).next_spec)
        is_same = (new.data, new.run.env, new.payload) == (old.data, old.run.env, old.payload)
        if not task.is_workspace or is_same:
            return ()
        if changes.inputs is not None:  # An input, a variable or a payload can hold code.
            await self._ownership.check(AccessKind.ENTER, task)
        if new.payload != old.payload and task.state is not TaskState.HELD:
            # Regions would delete the new payload, because no task uses it yet.
            message = "data and run.env of a restricted workspace cannot change while it runs."
            raise error(Reason.WRONG_STATE, message, remedy="Stop it first.")
        await Slices().run(validation_steps(new))
        await Slices().run(credential_steps(new, stored=Workspace(task).next_spec))
        check_new_inputs(old, new)
        await self._ingress.check(task.project, new)
        return await self._checked_upstream(task.project, new)

    async def checked_code(self, task: Task, message: task_spec_pb2.RunSpec) -> RunSpec:
        """Return the corrected `run` section of a retry. Raise if the task may not get it."""
        await self._ownership.check(AccessKind.ENTER, task)  # The code gets its owner's secrets.
        if task.is_workspace or task.is_service:
            raise invalid("code", "does not apply to a workspace or a service")
        if spec_of(task).payload is not None:
            raise restricted_code_error(task)
        slices = Slices()
        run = (await requested_spec(task_spec_pb2.TaskSpec(run=message), slices.pause)).run
        new = with_code(spec_of(task), run)
        for name in RunSpec.__struct_fields__:
            if name not in CODE_FIELDS and getattr(run, name) != getattr(new.run, name):
                remedy = f"Run a new task: intertie task rerun {task.id} --set run.{name}=VALUE"
                raise invalid(f"run.{name}", "cannot change in a retry", remedy=remedy)
        await slices.run(validation_steps(new))
        await slices.run(credential_steps(new, stored=spec_of(task)))
        await self._ingress.check(task.project, new)
        missing = await self._uploads.missing(task.project, [new])
        if problem := _not_uploaded(task.project, new, missing):
            raise problem
        return run

    async def _checked_upstream(
        self, project: str, spec: TaskSpec, *, is_dry_run: bool = False
    ) -> tuple[Task, ...]:
        """Return the tasks that a spec depends on. Raise if it may not, or could never start."""
        upstream = {}
        for field, text in references(spec):
            if not TASK_ID.fullmatch(id_ := text.removesuffix(COUNTERPART)):
                remedy = "Use a task ID. The intertie command and the SDK look up names for you."
                raise invalid(field, f"{id_!r} is not the ID of a task", remedy=remedy)
            upstream[text] = task = await self._tasks.get(TaskName(project, id_))
            await self._ownership.check(AccessKind.READ, task)
            if text != id_:
                _check_followed(field, task, spec, upstream.values())
            elif is_dry_run and task.is_workspace and id_ not in spec.depends_on:
                # The client is about to copy this input out of the home.
                await self._ownership.check_checkpoint(task)
                self._checkpoints.check_newest_home(task)
                await self._check_consent(task, spec)
            else:
                _check_ready(field, task, spec)
        specs = {id_: task.spec for id_, task in upstream.items() if task.spec is not None}
        if (needed := inherit_residency(spec, specs, self._ingress.policy())) != spec:
            residency = without_defaults(needed.residency)
            raise error(
                Reason.RESIDENCY_VIOLATION,
                "residency: the outputs that this task reads are more restricted than the task.",
                remedy=f"Set residency to {residency}, as the SDK does for you.",
            )
        return tuple(upstream.values())

    async def _batch_item(self, submission: _Submission) -> CoreRequest | IntertieError:
        try:
            return self._core_request(await self._resolved(submission))
        except IntertieError as exc:
            return exc

    def _core_request(self, submission: _Submission) -> CoreRequest:
        project, request_id = submission.project, submission.request_id
        id_ = task_id(shard_of(project, request_id), self._ids.uuid7())
        run = call.calling_run()

        def make_event(correlation_id: int) -> CreateTask:
            return CreateTask(
                correlation_id=correlation_id,
                project=project,
                id=id_,
                spec=submission.spec,
                principal=submission.principal,
                actor=submission.actor,
                request_id=request_id,
                request_digest=submission.digest,
                fail_if_unmatched=submission.must_match,
                relays=submission.relays,
                source=submission.source,
                run=run,
                upstream=submission.upstream,
            )

        return make_event, (REQUESTS, f"{project}/{request_id}", submission.digest)

    def _dry_run_task(self, submission: _Submission) -> Task:
        """Return the task that a `validate_only` request would create, without an ID."""
        project, spec = submission.project, submission.spec
        refusal = self._tasks.core.admission.check(
            project, call.caller().name, spec, 1, must_match=submission.must_match
        )
        if refusal is not None:
            raise refusal
        now_ms = self._clock.now().utc_ms
        return Task(
            project=project,
            id="",
            spec=spec,
            principal=submission.principal,
            request_id=submission.request_id,
            created_ms=now_ms,
            updated_ms=now_ms,
        )

    async def _task_of_reply(self, reply: object) -> Task:
        if isinstance(reply, Replayed):
            return await self._tasks.get(TaskName.parse(reply.result))
        assert isinstance(reply, Task), f"expected a Task, got {type(reply).__name__}"
        return reply


def _check_followed(field: str, array: Task, spec: TaskSpec, others: Iterable[Task]) -> None:
    """Check the array that a spec names as `ARRAY[i]`."""
    name = array.display_name or array.id
    if array.members is None:
        raise invalid(field, f"{name} is not an array", remedy="Remove [i].")
    check_counterparts(field, spec, spec_of(array))
    if not (schedule := array.members.schedule):
        return
    if array.is_final:
        message = f"{field}: {name} is {array.state}, so it has no further runs."
        raise error(Reason.WRONG_STATE, message, remedy="Submit the whole pipeline again.")
    if any(each.members and each.members.schedule not in ("", schedule) for each in others):
        raise invalid(field, "a step can follow only one schedule", remedy="Remove one of them.")


def _check_ready(field: str, upstream: Task, spec: TaskSpec) -> None:
    check_can_succeed(field, spec_of(upstream))
    if upstream.members is not None and upstream.members.schedule:
        problem = f"{upstream.display_name or upstream.id} runs on a schedule, so it never ends"
        raise invalid(field, problem, remedy=f"To follow each run, write {upstream.id}[i].")
    # The failure of an upstream task ends those that wait for it, and would so discard a home.
    if spec.workspace is not None and not (upstream.is_final and satisfies(upstream, spec)):
        name = upstream.display_name or upstream.id
        raise error(
            Reason.WRONG_STATE,
            f"{field}: a workspace needs a finished result, but {name} is {upstream.state}.",
            remedy=f"First run: intertie task wait {name}",
        )


async def _parse_spec(
    request: pb.CreateTaskRequest | pb.BatchCreateTasksItem, slices: Slices
) -> TaskSpec:
    if not request.canonical_spec:
        return await requested_spec(request.spec, slices.pause)
    if request.HasField("spec"):
        raise invalid("canonical_spec", "cannot be combined with spec")
    check_size(request.canonical_spec)
    return read_spec(request.canonical_spec)


def _digest(request: pb.CreateTaskRequest | pb.BatchCreateTasksItem, spec: TaskSpec) -> str:
    """Return the digest that a submission with the same request ID must match.

    It omits the payload's salted digest, the annotations and the git commit, which can differ for
    the same task.
    """
    if spec.payload is not None:
        metadata = encode_spec(changed(spec, payload=None))
        return request_digest(pb.BatchCreateTasksItem(canonical_spec=metadata))
    if request.canonical_spec and (spec.annotations or GIT_COMMIT_VARIABLE in spec.run.env):
        # `spec` includes the project's settings, which may change between two submissions.
        sent = read_spec(request.canonical_spec)
        request = copy.deepcopy(request)
        request.canonical_spec = encode_spec(without_annotations(sent))
    elif spec.annotations:
        request = copy.deepcopy(request)
        request.spec.ClearField("annotations")
    return request_digest(request)


def _payload_digest(spec: TaskSpec | IntertieError) -> str:
    return spec.payload.sha256 if isinstance(spec, TaskSpec) and spec.payload else ""


def _not_uploaded(project: str, spec: TaskSpec, missing: AbstractSet[str]) -> IntertieError | None:
    """Return the error for a spec that references missing blobs, or None."""
    named = [(field, sha256) for field, sha256, _ in blobs_of(spec) if sha256 in missing]
    if not named:
        return None
    field, sha256 = named[0]
    more = f" and {len(named) - 1} more" if len(named) > 1 else ""
    return error(
        Reason.INVALID_FIELD,
        f"{field}: projects/{project} has not uploaded {sha256}{more}.",
        remedy=(
            "Give the file's path instead of its digest: `intertie submit` and the SDK's "
            "`create_task` upload local files. Other clients must call "
            "BlobService.UploadBlob first."
        ),
        fields=[FieldViolation(f, "the project has not uploaded this blob") for f, _ in named],
        metadata={"sha256": sha256},
    )


def _fill_result(result: pb.BatchCreateTasksResult, reply: object) -> None:
    if isinstance(reply, Task):
        result.task = str(reply.name)
    elif isinstance(reply, Replayed):
        result.task = reply.result
    else:
        assert isinstance(reply, IntertieError), f"expected an error, got {type(reply).__name__}"
        result.status.CopyFrom(status_of(reply))


def check_batch_size(size: int) -> None:
    """Raise an error unless a batch has 1 to `MAX_BATCH` items."""
    if not 1 <= size <= MAX_BATCH:
        raise error(
            Reason.TOO_LARGE if size else Reason.INVALID_FIELD,
            f"requests: {size} items; 1 to {MAX_BATCH} are allowed.",
            remedy="Split the batch.",
        )


def check_spec_project(spec: TaskSpec, project: str) -> None:
    """Raise INVALID_FIELD if a spec names a different project than its request."""
    if spec.project and spec.project != project:
        raise invalid("project", f"{spec.project} is not the project of the request")
