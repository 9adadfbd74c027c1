"""PolicyService: read, set and rehearse the residency policy (docs/residency.md)."""

from collections.abc import Iterator

from federation.domain.regions.registry import RegionRecord
from federation.domain.rows import LIVE, REGION, SPEC
from federation.server.policy.store import PolicyStore, Version
from intertie.api.federation.v1 import policy_service_pb2 as pb
from intertie.api.federation.v1 import policy_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error, invalid
from intertie.model.inputs import FEDERATION
from intertie.model.names import REQUEST_ID
from intertie.model.task import Task
from intertie.ports import Clock
from intertie.residency import Policy, constraints_of, day_of, decide
from intertie.residency.parser import decode_policy
from intertie.runtime.commit_loop import CommitLoop
from intertie.transport.call import Context, caller
from intertie.values import changed
from intertie.wire.scalars import fill_timestamp
from intertie.wire.tokens import Tokens

MAX_PAGE, PAGE = 1_000, 100
MAX_REASON = 1_000
_COLLECTION = "policies/"


class PolicyServicer(pb_grpc.PolicyServiceServicer):
    """Implements PolicyService. See docs/protocol.md for the methods."""

    def __init__(
        self,
        policies: PolicyStore,
        commit_loop: CommitLoop,
        tokens: Tokens,
        clock: Clock,
        jurisdiction: str = "",
    ) -> None:
        self._own_location = {FEDERATION: jurisdiction} if jurisdiction else {}
        self._policies = policies
        self._commit_loop = commit_loop
        self._tokens = tokens
        self._clock = clock

    async def GetPolicy(self, request: pb.GetPolicyRequest, context: Context) -> pb.Policy:
        if not request.name:
            return _policy_to_pb(self._policies.version, self._policies.policy)
        if not request.name.startswith(_COLLECTION):
            raise invalid("name", f"{request.name[:80]!r} is not policies/SHA256")
        stored = await self._policies.get(request.name.removeprefix(_COLLECTION))
        if stored is None:
            raise error(
                Reason.NOT_FOUND,
                f"There is no {request.name[:80]}.",
                remedy="List the versions (intertie policy history).",
            )
        return _policy_to_pb(*stored)

    async def SetPolicy(self, request: pb.SetPolicyRequest, context: Context) -> pb.Policy:
        policy = decode_policy(request.body)
        if not REQUEST_ID.fullmatch(request.request_id):
            raise invalid("request_id", "must be a UUID")
        if not 1 <= len(request.reason) <= MAX_REASON:
            raise invalid("reason", f"must have 1 to {MAX_REASON} characters")
        if request.validate_only:
            return _policy_to_pb(Version(sha256=policy.sha256), policy)
        version = await self._policies.set(
            policy,
            etag=request.etag,
            setter=str(caller()),
            reason=request.reason,
            request_id=request.request_id,
        )
        return _policy_to_pb(version, policy)

    async def ListPolicyVersions(
        self, request: pb.ListPolicyVersionsRequest, context: Context
    ) -> pb.ListPolicyVersionsResponse:
        size = _size("page_size", request.page_size)
        before = int(self._tokens.open_page("policies", (), request.page_token) or 0)
        versions = await self._policies.versions(size + 1, before)
        more = str(versions[size - 1].revision) if len(versions) > size else ""
        token = self._tokens.seal_page("policies", (), more)
        messages = [_policy_to_pb(version, None) for version in versions[:size]]
        return pb.ListPolicyVersionsResponse(policies=messages, next_page_token=token)

    async def RehearsePolicy(
        self, request: pb.RehearsePolicyRequest, context: Context
    ) -> pb.RehearsePolicyResponse:
        policy, limit = decode_policy(request.body), _size("limit", request.limit)
        view = self._commit_loop.runtime.view
        tasks = [
            task if task.spec else changed(task, spec=view.get(SPEC, task.spec_ref))
            for task in view.values(LIVE)
            if isinstance(task, Task)
        ]
        response = pb.RehearsePolicyResponse(tasks=len(tasks))
        for task in tasks:
            for change in self._changes(task, policy):
                response.total += 1
                if len(response.changes) < limit:
                    response.changes.append(change)
        return response

    def _changes(self, task: Task, policy: Policy) -> Iterator[pb.PolicyChange]:
        assert task.spec is not None, "a live task holds its spec"
        records = [
            r for r in self._commit_loop.runtime.view.values(REGION) if isinstance(r, RegionRecord)
        ]
        places = {record.id: record.jurisdiction for record in records}
        requirements = constraints_of(task.spec, places | self._own_location)
        today = day_of(self._clock.now().utc_ms)
        for record in sorted(records, key=lambda record: record.id):
            now = decide(self._policies.policy, requirements, record.jurisdiction, today)
            new_decision = decide(policy, requirements, record.jurisdiction, today)
            if now.allowed != new_decision.allowed:
                yield pb.PolicyChange(
                    task=str(task.name),
                    region=record.id,
                    assigned=task.region == record.id,
                    allowed_now=now.allowed,
                    allowed_then=new_decision.allowed,
                    rule=new_decision.rule,
                    reason=new_decision.reason,
                )


def _size(field: str, given: int) -> int:
    if not 0 <= given <= MAX_PAGE:
        raise invalid(field, f"must be between 1 and {MAX_PAGE}, or 0 for {PAGE}")
    return given or PAGE


def _policy_to_pb(version: Version, policy: Policy | None) -> pb.Policy:
    """Convert a version to a message. Lists pass None to omit the body."""
    message = pb.Policy(
        name=f"{_COLLECTION}{version.sha256}",
        revision=version.revision,
        sha256=version.sha256,
        body=policy.canonical if policy is not None and policy.is_set else b"",
        etag=version.etag,
        creator=version.setter,
        reason=version.reason,
    )
    if version.set_ms:
        fill_timestamp(version.set_ms, message.create_time)
    return message
