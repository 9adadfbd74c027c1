"""The federation's TaskService. Most methods delegate to another module of this package."""

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial

import grpc.aio

from federation.domain.copies.view import payload_of
from federation.domain.events import PlanTask
from federation.domain.membership.what_if import WhatIf
from federation.domain.ownership import AccessKind
from federation.domain.routing.checkpoint_limits import checkpoint_warnings
from federation.domain.tasks.admission import unknown_region_warnings
from federation.domain.tasks.dependencies import producer_of
from federation.domain.tasks.unreachable import describe_policy
from federation.server.ownership import (
    Ownership,
)
from federation.server.policy.egress import FederationEgress
from federation.server.policy.ingress import Ingress
from federation.server.task.cancel import Cancellations
from federation.server.task.capabilities import Capabilities
from federation.server.task.checkpoints import CheckpointReader
from federation.server.task.deletion import TaskDeletion
from federation.server.task.files import FileReader
from federation.server.task.lists import TaskLister
from federation.server.task.producers import list_producers
from federation.server.task.reader import TaskReader, parse_project
from federation.server.task.recovery import ManualRecovery
from federation.server.task.sharing import share_task
from federation.server.task.submit import Submissions, check_spec_project
from federation.server.task.watch import TaskWatcher
from intertie.api.federation.v1 import gateway_pb2, task_pb2, task_spec_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1 import task_service_pb2_grpc as pb_grpc
from intertie.api.federation.v1.member_outputs_pb2 import (
    ReadMemberOutputsRequest,
    ReadMemberOutputsResponse,
)
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, invalid
from intertie.identity.identity import Identity
from intertie.model.dependencies import whole_upstreams
from intertie.model.features import are_features_valid
from intertie.model.gateway import PAYLOAD_COPIES
from intertie.model.names import TaskName
from intertie.model.spec import PayloadRef, Placement, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Plan, Producer
from intertie.model.validate import validation_steps
from intertie.model.validate.defaults import with_defaults
from intertie.model.validate.limits import MAX_INLINE_BLOBS, MAX_INLINE_BYTES
from intertie.rules.residency.cache_keys import KEY_LENGTH
from intertie.rules.residency.parser import decode_policy
from intertie.rules.residency.payload import with_placeholders
from intertie.wire.secrets import RESIDENCY
from intertie.wire.tasks import WHAT_IF_RECLAIM, plan_to_pb, requested_spec, run_to_pb
from serverlib.blobs.service import BlobServicer
from serverlib.rpc.call import Context, caller
from serverlib.rpc.slices import Slices
from serverlib.runtime.commit_loop import CommitLoop

CLAIM_MS = 86_400_000
"""How long an ended task still claims its payload, so that regions notice short tasks."""
MAX_WHAT_IF_REGIONS = 1_000
"""Maximum number of regions in one what-if request."""
MAX_WHAT_IF_POLICY_BYTES = 32 << 10
"""For a project. The core compiles the policy in one step."""
MAX_CHECKED_RUNS = 1_000
_COMPRESSED_BYTES = range(8 << 10, 512 << 10)
"""A new TCP connection sends only 14 KB in its first round trip. Compressing a larger list than
this would block the event loop.
"""

_NO_HOME_FOR_NODES = (
    "placement.only_nodes and placement.never_nodes need a home, but no connected region has "
    "accepted the project as its own (docs/operate/home.md)."
)


class TaskServicer(pb_grpc.TaskServiceServicer):
    """Implements TaskService. See docs/reference/protocol.md for the methods.

    `principal_of` returns the pseudonym that represents a caller in usage records.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        clock: Clock,
        *,
        tasks: TaskReader,
        ownership: Ownership,
        submissions: Submissions,
        ingress: Ingress,
        egress: FederationEgress,
        recovery: ManualRecovery,
        deletion: TaskDeletion,
        checkpoints: CheckpointReader,
        capabilities: Capabilities,
        lists: TaskLister,
        watches: TaskWatcher,
        file_reader: FileReader,
        principal_of: Callable[[Identity], str],
        blobs: BlobServicer,
    ) -> None:
        self._commit_loop = commit_loop
        self._clock = clock
        self._tasks = tasks
        self._ownership = ownership
        self._submissions = submissions
        self._cancellations = Cancellations(commit_loop, tasks, ownership)
        self._ingress = ingress
        self._egress = egress
        self._recovery = recovery
        self._deletion = deletion
        self._checkpoints = checkpoints
        self._capabilities = capabilities
        self._lists = lists
        self._watches = watches
        self._file_reader = file_reader
        self._principal_of = principal_of
        self._blobs = blobs

    async def CreateTask(self, request: pb.CreateTaskRequest, context: Context) -> task_pb2.Task:
        identity = caller()
        task = await self._submissions.create(request, identity, self._principal_of(identity))
        message = self._tasks.to_pb(task)
        if request.validate_only:
            message.name = ""
        return message

    async def SubmitTask(
        self, request: pb.SubmitTaskRequest, context: Context
    ) -> pb.SubmitTaskResponse:
        blobs = request.blobs
        if len(blobs) > MAX_INLINE_BLOBS or sum(map(len, blobs)) > MAX_INLINE_BYTES:
            message = f"has more than {MAX_INLINE_BLOBS} entries or {MAX_INLINE_BYTES} bytes"
            raise invalid("blobs", message, remedy="Send them with UploadBlob.")
        creation = pb.CreateTaskRequest(
            parent=request.parent,
            canonical_spec=request.canonical_spec,
            request_id=request.request_id,
            fail_if_unmatched=request.fail_if_unmatched,
        )
        identity = caller()
        store = partial(self._blobs.store_small, blobs, context) if blobs else None
        task = await self._submissions.create(
            creation, identity, self._principal_of(identity), store
        )
        response = pb.SubmitTaskResponse(task=self._tasks.to_pb(task))
        if request.explain:
            # The task exists now, so an error could make the user submit it twice.
            with suppress(IntertieError):
                explanation = pb.ExplainTaskRequest(name=response.task.name)
                response.plan.CopyFrom(await self.ExplainTask(explanation, context))
        return response

    async def BatchCreateTasks(
        self, request: pb.BatchCreateTasksRequest, context: Context
    ) -> pb.BatchCreateTasksResponse:
        identity = caller()
        return await self._submissions.create_batch(request, identity, self._principal_of(identity))

    async def CheckResidency(
        self, request: pb.CheckResidencyRequest, context: Context
    ) -> pb.CheckResidencyResponse:
        project = parse_project(request.parent)
        slices = Slices()
        request.spec.run.SetInParent()
        spec = with_placeholders(await requested_spec(request.spec, slices.pause))
        await slices.run(validation_steps(spec))
        self._submissions.check_areas(spec)
        spec = self._submissions.with_project_residency(project, with_defaults(spec))
        gateways, may_relay = await self._ingress.destinations(project, spec)
        return pb.CheckResidencyResponse(
            gateways=gateways, relay_allowed=may_relay, residency=RESIDENCY.to_pb(spec.residency)
        )

    async def ListProducers(
        self, request: pb.ListProducersRequest, context: Context
    ) -> pb.ListProducersResponse:
        return await list_producers(self._tasks, request, caller())

    async def LocatePayload(
        self, request: pb.LocatePayloadRequest, context: Context
    ) -> pb.LocatePayloadResponse:
        task = await self._tasks.get_for(TaskName.parse(request.name), caller())
        if task.group:
            task = await self._tasks.get(TaskName(task.project, task.group))
        payload = payload_of(task)
        return pb.LocatePayloadResponse(regions=payload.regions if payload else ())

    async def CheckPayloads(
        self, request: pb.CheckPayloadsRequest, context: Context
    ) -> pb.CheckPayloadsResponse:
        usage, since_ms = self._tasks.core.blob_usage, self._clock.now().utc_ms - CLAIM_MS
        claimed = [sha256 for sha256 in request.sha256 if usage.claims_payload(sha256, since_ms)]
        return pb.CheckPayloadsResponse(claimed=claimed)

    async def CheckCheckpoints(
        self, request: pb.CheckCheckpointsRequest, context: Context
    ) -> pb.CheckCheckpointsResponse:
        if len(request.runs) > MAX_CHECKED_RUNS:
            raise invalid("runs", f"has more than {MAX_CHECKED_RUNS} entries")
        statuses = [await self._checkpoints.status(each) for each in request.runs]
        return pb.CheckCheckpointsResponse(statuses=statuses)

    async def GetTask(self, request: pb.GetTaskRequest, context: Context) -> task_pb2.Task:
        task = await self._tasks.get(TaskName.parse(request.name))
        return self._tasks.to_pb(task)

    async def ListTasks(
        self, request: pb.ListTasksRequest, context: Context
    ) -> pb.ListTasksResponse:
        self._tasks.check_project(parse_project(request.parent), caller())
        response = await self._lists.tasks(request)
        if response.ByteSize() in _COMPRESSED_BYTES:
            context.set_compression(grpc.Compression.Gzip)
            # grpc.aio ignores the compression unless the headers are sent first.
            with suppress(grpc.aio.InternalError):  # The client has disconnected.
                await context.send_initial_metadata(())
        return response

    async def CancelTask(self, request: pb.CancelTaskRequest, context: Context) -> task_pb2.Task:
        return self._tasks.to_pb(await self._cancellations.cancel(request))

    async def BatchCancelTasks(
        self, request: pb.BatchCancelTasksRequest, context: Context
    ) -> pb.BatchCancelTasksResponse:
        return await self._cancellations.cancel_batch(request)

    async def DeleteTasks(
        self, request: pb.DeleteTasksRequest, context: Context
    ) -> pb.DeleteTasksResponse:
        return await self._deletion.delete(request)

    async def RetryTask(self, request: pb.RetryTaskRequest, context: Context) -> task_pb2.Task:
        await self._check_change(request.name)
        task = await self._recovery.retry(request, caller())
        return self._tasks.to_pb(task)

    async def UpdateTask(self, request: pb.UpdateTaskRequest, context: Context) -> task_pb2.Task:
        await self._check_change(request.name)
        return self._tasks.to_pb(await self._recovery.update(request, caller()))

    async def FenceRun(self, request: pb.FenceRunRequest, context: Context) -> task_pb2.Task:
        await self._check_change(request.name)
        task = await self._recovery.fence(request, caller())
        return self._tasks.to_pb(task)

    async def ShareTask(self, request: pb.ShareTaskRequest, context: Context) -> task_pb2.Task:
        task = await share_task(self._commit_loop, self._tasks, request, caller())
        return self._tasks.to_pb(task)

    async def _check_change(self, name: str) -> None:
        await self._ownership.check(AccessKind.CHANGE, await self._tasks.get(TaskName.parse(name)))

    async def PlanTask(self, request: pb.PlanTaskRequest, context: Context) -> task_pb2.Plan:
        project = parse_project(request.parent)
        if caller().project is not None and len(request.what_if.policy) > MAX_WHAT_IF_POLICY_BYTES:
            message = f"is larger than {MAX_WHAT_IF_POLICY_BYTES} bytes"
            raise invalid(
                "what_if.policy", message, remedy="Leave out rules, or ask an administrator."
            )
        if any(len(digest) != KEY_LENGTH for digest in request.source_digests.values()):
            raise invalid("source_digests", f"each must have {KEY_LENGTH} characters")
        if not are_features_valid(request.payload_features):
            raise invalid("payload_features", "has too many entries, or an invalid one")
        spec = await _valid_spec(request.spec)
        check_spec_project(spec, project)
        spec = self._submissions.with_project_residency(project, with_defaults(spec))
        try:
            await self._ownership.check_spec(project, spec)
            spec, refusal = await self._submissions.admit(project, spec), ""
        except CallerError as exc:
            refusal = f"{exc.message} {exc.remedy}"
        what_if = what_if_from_pb(request.what_if)
        if what_if.policy is None:  # With a what-if policy, the plan reports unknown zones itself.
            self._submissions.check_areas(spec)
        gateways: list[str] = []
        try:
            gateways, _ = await self._ingress.destinations(project, spec, what_if.policy)
        except IntertieError as exc:
            if exc.reason is not Reason.RESIDENCY_VIOLATION:
                raise
            refusal = f"{exc.message} {exc.remedy}"
        ref = PayloadRef(regions=tuple(gateways[:PAYLOAD_COPIES])) if gateways else None
        spec = changed(spec, payload=ref)
        producers = await self._producers(project, spec)
        plan = await self._commit_loop.call(
            lambda correlation_id: PlanTask(
                correlation_id=correlation_id,
                spec=spec,
                project=project,
                what_if=what_if,
                source_digests=dict(request.source_digests),
                payload_features=tuple(request.payload_features),
                principal=self._principal_of(caller()),
                user=caller().name,
                producers=producers,
            )
        )
        assert isinstance(plan, Plan), "expected a Plan"
        spec = self._tasks.core.router.with_default_sizes(spec, project, self._clock.now())
        plan = changed(
            plan,
            refusal=refusal or plan.refusal,
            warnings=(
                *unknown_region_warnings(spec, self._tasks.core.registry.records),
                *checkpoint_warnings(spec),
                *plan.warnings,
            ),
            on_disconnect=self._describe_disconnect(spec, project),
        )
        plan = self._with_recipients(plan, project, spec)
        return plan_to_pb(self._with_read_warnings(plan, spec))

    async def _producers(self, project: str, spec: TaskSpec) -> tuple[Producer, ...]:
        """Return the outputs that a plan can locate: those of the upstream tasks that succeeded."""
        producers = []
        for id_ in whole_upstreams(spec):
            # A step of a pipeline can be planned before its upstream tasks exist.
            with suppress(CallerError):
                upstream = await self._tasks.get(TaskName.parse(f"projects/{project}/tasks/{id_}"))
                await self._ownership.check(AccessKind.READ, upstream)
                if upstream.state is TaskState.SUCCEEDED:
                    producers.append(producer_of(upstream))
        return tuple(producers)

    def _describe_disconnect(self, spec: TaskSpec, name: str) -> str:
        core = self._tasks.core
        project = core.projects.get(name)
        member = core.fleet.members.get(project.home)
        terms = member.summary.lending if member and member.summary else None
        has_home = terms is not None and name in terms.home_projects
        return describe_policy(spec, core.timing, project if has_home else None)

    async def ExplainTask(self, request: pb.ExplainTaskRequest, context: Context) -> task_pb2.Plan:
        task = await self._tasks.get(TaskName.parse(request.name))
        if request.decision:
            decision = await self._tasks.decision(task, request.decision)
            return plan_to_pb(self._tasks.core.explainer.explain_decision(task, decision))
        if task.is_final:
            ending = task.cancel_reason if task.state is TaskState.CANCELLED else task.message
            reasons = task.runs[-1].placement_reasons if task.runs else ()
            plan = Plan(
                verdicts=(),
                chosen=task.region,
                state=task.state,
                progress=ending,
                placement_reasons=reasons,
            )
        else:
            is_person = caller().run is None  # A run sees only the tasks that it has submitted.
            plan = self._tasks.core.explainer.explain(task, self._clock.now(), with_users=is_person)
            if task.spec is not None and (task.is_workspace or task.spec.service):
                plan = self._with_recipients(plan, task.project, task.spec)
            if task.spec is not None:
                warnings = await self._node_warnings(task.project, task.spec.placement)
                plan = changed(plan, warnings=(*plan.warnings, *warnings))
        if task.runs and task.state is not TaskState.PENDING and not plan.conclusion:
            with suppress(IntertieError):  # The decision has expired.
                decision = await self._tasks.decision(task, task.runs[-1].n)
                plan = self._tasks.core.explainer.with_decision(plan, task, decision)
        plan = changed(plan, moves=self._tasks.core.running_moves.explain(task))
        return plan_to_pb(self._with_read_warnings(plan, task.spec) if task.spec else plan)

    async def _node_warnings(self, project: str, placement: Placement) -> tuple[str, ...]:
        """Ask a project's home about listed nodes. Only the home knows their names."""
        if not (placement.only_nodes or placement.never_nodes):
            return ()
        home = self._tasks.core.router.home_of(project)
        if not home:
            return (_NO_HOME_FOR_NODES,)
        # The smallest and shortest task gets an answer from any region that has a node. It gets no
        # other warning, such as one about a default run time or a reservation.
        at_home = Placement(
            only=(home,), only_nodes=placement.only_nodes, never_nodes=placement.never_nodes
        )
        probe = TaskSpec(run=RunSpec(command=("true",), timeout=1_000), placement=at_home)
        plan = await self._commit_loop.call(
            lambda number: PlanTask(correlation_id=number, spec=probe, project=project)
        )
        assert isinstance(plan, Plan), "expected a Plan"
        return plan.warnings

    def _with_recipients(self, plan: Plan, project: str, spec: TaskSpec) -> Plan:
        core = self._tasks.core
        copies = core.copies.regions.describe(project, spec, plan)
        return changed(plan, copies=copies, callers=core.routes.describe_callers(project, spec))

    def _with_read_warnings(self, plan: Plan, spec: TaskSpec) -> Plan:
        records = self._tasks.core.registry.records
        ids = {plan.chosen, *(verdict.region for verdict in plan.verdicts if verdict.feasible)}
        regions = [records[id_] for id_ in sorted(ids) if id_ in records]
        warnings = self._egress.read_warnings(spec, regions, caller())
        return changed(plan, warnings=(*plan.warnings, *warnings))

    async def ListTaskEvents(
        self, request: pb.ListTaskEventsRequest, context: Context
    ) -> pb.ListTaskEventsResponse:
        return await self._lists.events(request)

    async def GetRun(self, request: pb.GetRunRequest, context: Context) -> task_pb2.Run:
        return run_to_pb(await self._lists.run(request.name))

    async def ListRuns(self, request: pb.ListRunsRequest, context: Context) -> pb.ListRunsResponse:
        return await self._lists.runs(request)

    async def ListTaskOutputs(
        self, request: pb.ListTaskOutputsRequest, context: Context
    ) -> pb.ListTaskOutputsResponse:
        return await self._file_reader.outputs(request)

    async def ListRunLocations(
        self, request: pb.ListRunLocationsRequest, context: Context
    ) -> pb.ListRunLocationsResponse:
        return await self._file_reader.locations(request)

    def WatchTasks(
        self, request: pb.WatchTasksRequest, context: Context
    ) -> AsyncIterator[pb.WatchTasksResponse]:
        self._tasks.check_project(parse_project(request.parent), caller())
        return self._watches.watch(request)

    def ReadTaskLogs(
        self, request: pb.ReadTaskLogsRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        return self._file_reader.logs(request)

    def ReadTaskOutput(
        self, request: pb.ReadTaskOutputRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        return self._file_reader.output(request)

    def ReadMemberOutputs(
        self, request: ReadMemberOutputsRequest, context: Context
    ) -> AsyncIterator[ReadMemberOutputsResponse]:
        return self._file_reader.member_outputs(request)

    def ReadTaskCheckpoint(
        self, request: pb.ReadTaskCheckpointRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskCheckpointResponse]:
        return self._checkpoints.read(request)

    async def IssueCapability(
        self, request: pb.IssueCapabilityRequest, context: Context
    ) -> gateway_pb2.GatewayAccess:
        return await self._capabilities.issue(request, caller())


async def _valid_spec(message: task_spec_pb2.TaskSpec) -> TaskSpec:
    slices = Slices()
    spec = await requested_spec(message, slices.pause)
    await slices.run(validation_steps(spec))
    return spec


def what_if_from_pb(message: pb.WhatIf) -> WhatIf:
    """Parse the what-if options of a plan. Raises INVALID_FIELD."""
    if len(message.regions_down) + len(message.reclaims) > MAX_WHAT_IF_REGIONS:
        raise invalid("what_if", f"names more than {MAX_WHAT_IF_REGIONS} regions")
    reclaims = tuple(WHAT_IF_RECLAIM.from_pb(reclaim) for reclaim in message.reclaims)
    for i, reclaim in enumerate(reclaims):
        amounts = (reclaim.cpu, reclaim.memory, reclaim.devices)
        if min(amounts) < 0 or not any(amounts):
            raise invalid(f"what_if.reclaims[{i}]", "must reclaim a positive amount")
    return WhatIf(
        regions_down=frozenset(message.regions_down),
        policy=decode_policy(message.policy) if message.policy else None,
        reclaims=reclaims,
    )
