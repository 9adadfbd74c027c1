"""Serve the calls that regions forward for their runs. Only this gives out a run's identity."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from uuid import UUID, uuid5

from google.protobuf import message_factory
from google.protobuf.message import DecodeError

from federation.domain.task_state.descendants import is_visible, task_of_run
from federation.server.policy.egress import FederationEgress
from federation.server.task.reader import TaskReader, not_found
from federation.server.task.submit import MAX_BATCH
from intertie.api.federation.v1.debug_service_pb2 import DESCRIPTOR, CallStart, DebugResponse
from intertie.api.metering.v1.metering_service_pb2 import GetStatementRequest
from intertie.errors import invalid
from intertie.identity.identity import FOREVER_MS, Identity
from intertie.identity.spiffe import parse
from intertie.model.names import REQUEST_ID, TaskName
from intertie.model.run_identity import CallingRun
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import Call, Context, caller
from serverlib.rpc.call_budget import CallBudget
from serverlib.rpc.fields import check_field_count
from serverlib.rpc.layers.authorization import denied_to_run
from serverlib.rpc.links import call_requests
from serverlib.rpc.local import LocalChannel
from serverlib.rpc.methods import RUN_AUDIT_RULES, RUN_METHODS
from serverlib.rpc.tunnels import Requests, Responses


@dataclass(frozen=True, slots=True)
class RunCalls:
    """Passes each call through all layers of the server, so bans and limits of the user apply."""

    tasks: TaskReader
    egress: FederationEgress
    trail: AuditTrail
    channel: Callable[[Identity], LocalChannel]
    trust_domain: str
    budget: CallBudget = field(default_factory=CallBudget)

    def serve(self, start: CallStart, requests: Requests, context: Context) -> Responses:
        """Serve one API call of a run. The run must be live for each response."""
        region = caller()
        run = CallingRun(
            task=TaskName.parse(start.source.task, "source.task").id,
            n=start.source.run,
            region=region.region or "",
            scheduler=str(region),
        )
        identity = self._identity(run)
        now = self.egress.clock.now()
        call = Call(start.method[:200], False, context, None, now, peer=region, identity=identity)
        if call.method not in RUN_METHODS:
            refusal = denied_to_run(f"call {call.method.rpartition('.')[2]}")
            self.trail.record_refusal(call, refusal, in_handler=False)
            raise refusal
        assert identity.project is not None, "a run belongs to a project"
        return self.budget.carry(identity.project, partial(self._invoke, call, run), requests)

    async def _invoke(self, call: Call, run: CallingRun, requests: Requests) -> Responses:
        identity = self._identity(run)
        yield DebugResponse(connected=True)
        method = DESCRIPTOR.pool.FindMethodByName(call.method[1:].replace("/", "."))
        messages = _parse(requests, method.input_type, run)
        call.request = messages
        if not method.client_streaming:
            call.request = await anext(messages, None)
            if await anext(messages, None) is not None:
                raise invalid("request", "must be a single message")
        if call.request is None:
            raise invalid("request", "is missing")
        if isinstance(call.request, GetStatementRequest):
            await self._check_statement(call.request, identity)
        invoke = self.channel(identity).stream_stream(call.method)
        response: Any
        if rule := RUN_AUDIT_RULES.get(call.method):
            response = await self.trail.record(call, rule, lambda: invoke(call.request))
            yield DebugResponse(call_response=response.SerializeToString())
        else:
            await self.trail.record_run_call(call)
            local = invoke(call.request)
            try:
                async for response in local:
                    self._identity(run)
                    yield DebugResponse(call_response=response.SerializeToString())
                if not method.server_streaming:
                    yield DebugResponse(call_response=(await local).SerializeToString())
            finally:
                local.cancel()
        yield DebugResponse(exit_code=0)

    async def _check_statement(self, request: GetStatementRequest, identity: Identity) -> None:
        """Allow only a statement of descendants. Billing does not know who submitted a task."""
        if not 0 < len(request.groups) <= MAX_BATCH:
            raise denied_to_run(f"read the charges of its project, or of over {MAX_BATCH} tasks")
        for id_ in request.groups:
            name = TaskName.parse(f"projects/{identity.project}/tasks/{id_}", "groups")
            if not is_visible(await self.tasks.get(name), identity.run):
                raise not_found(name)

    def _identity(self, run: CallingRun) -> Identity:
        """Raise IntertieError if the run has ended, or its region is no longer trusted."""
        core = self.tasks.core
        task = task_of_run(core.tasks.live, run, core.ledger.is_submit_withdrawn)
        self.tasks.check_trusted(task.project, run.region)
        user = f"spiffe://{self.trust_domain}/project/{task.project}/{task.user}"
        identity = Identity.of(
            parse(user, self.trust_domain), serial="", not_before_ms=0, not_after_ms=FOREVER_MS
        )
        return replace(identity, run=run, location=self.egress.jurisdiction_of(run.region))


async def _parse(requests: Requests, descriptor: Any, run: CallingRun) -> AsyncIterator[object]:  # noqa: ANN401 - of a message
    async for data in call_requests(requests):
        await check_field_count(data, descriptor)
        try:
            message: Any = message_factory.GetMessageClass(descriptor).FromString(data)
        except DecodeError:
            raise invalid("request", "is not a valid message of this method") from None
        # Request IDs belong to the project. A run must not take or replay one of its user.
        for each in (message, *getattr(message, "requests", ())[:MAX_BATCH]):
            if REQUEST_ID.fullmatch(getattr(each, "request_id", "")):
                each.request_id = str(uuid5(UUID(each.request_id), run.task))
        yield message
