"""The PoolService methods for the lending policy and reclaims (docs/operators.md)."""

from functools import partial

from intertie.api.regional.v1 import lending_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import Reason, error, invalid
from intertie.model.lending import (
    FULL_SHARE,
    MINUTES_PER_DAY,
    Hours,
    Lending,
    ProjectCap,
    Quantity,
    Reclaim,
)
from intertie.model.names import PROJECT
from intertie.model.spec import Kind
from intertie.model.tags import suggestion
from intertie.ports import IdSource, Store
from intertie.residency.parser import decode_policy
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.effects import Replayed
from intertie.store.codec import decoder
from intertie.transport.call import Context
from intertie.wire.canonical import check_request_id
from intertie.wire.mapping import mapper
from intertie.wire.tokens import Tokens
from regional.domain.admission.residency import KnownPolicy
from regional.domain.events import CreateReclaim, ReturnReclaim, SetLending
from regional.domain.rows import LENDING, POLICY, RECLAIM, RECLAIMS, SHARD, SINGLETON_KEY
from regional.server.pool.requests import submit_request
from regional.server.validation import check_reason, page_size

LENDING_PB = mapper(Lending, lending_pb2.Lending)
RECLAIM_PB = mapper(Reclaim, lending_pb2.Reclaim)
_QUANTITY = mapper(Quantity, lending_pb2.Quantity)
_decode_lending, _decode_reclaim = decoder(Lending), decoder(Reclaim)
_MAX_LIST = 1_000
_MAX_NAME = 128
_DAYS_PER_WEEK = 7
_MAX_DURATION_MS = 366 * 86_400_000


class LendingMethods:
    """A mixin of `PoolServicer`. It validates requests and submits them to the core.

    Args:
        commit_loop: Submits requests to the core.
        store: Holds the lending policy and the reclaims.
        tokens: Creates and verifies page tokens.
        ids: Generates the names of reclaims.
        kill_ms: The time to kill a task, which is the minimum deadline of a reclaim.
    """

    def __init__(
        self, commit_loop: CommitLoop, store: Store, tokens: Tokens, ids: IdSource, kill_ms: int
    ) -> None:
        self._commit_loop = commit_loop
        self._store = store
        self._tokens = tokens
        self._ids = ids
        self._kill_ms = kill_ms

    async def GetLendingPolicy(
        self, request: pb.GetLendingPolicyRequest, context: Context
    ) -> lending_pb2.Lending:
        """Return the lending policy."""
        return await self._load_policy()

    async def _load_policy(self) -> lending_pb2.Lending:
        body = await self._store.get(SHARD, LENDING, SINGLETON_KEY)
        return LENDING_PB.to_pb(_decode_lending(body) if body is not None else Lending())

    async def SetLendingPolicy(
        self, request: pb.SetLendingPolicyRequest, context: Context
    ) -> lending_pb2.Lending:
        """Replace the lending policy."""
        check_request_id(request.request_id)
        check_reason(request.reason)
        if request.etag and not request.etag.isdecimal():
            raise invalid(
                "etag",
                f"{request.etag[:40]!r} is not a policy revision",
                remedy="Give the revision that intertie pool lending shows.",
            )
        policy = LENDING_PB.from_pb(request.policy, "policy")
        check_policy(policy)
        row = self._commit_loop.runtime.view.get(POLICY, SINGLETON_KEY)
        classes = dict(decode_policy(row.body).data_classes) if isinstance(row, KnownPolicy) else {}
        for name in policy.data_classes:
            if classes and name not in classes:
                problem = f"unknown data class {name!r}{suggestion(name, classes)}"
                raise invalid("policy.data_classes", problem, remedy="See `intertie policy get`.")
        make_event = partial(
            SetLending, policy=policy, revision=int(request.etag) if request.etag else -1
        )
        reply = await submit_request(self._commit_loop, request, make_event)
        if isinstance(reply, Replayed):
            return await self._load_policy()
        assert isinstance(reply, Lending), f"expected a Lending, got {type(reply).__name__}"
        return LENDING_PB.to_pb(reply)

    async def CreateReclaim(
        self, request: pb.CreateReclaimRequest, context: Context
    ) -> lending_pb2.Reclaim:
        """Reclaim resources from guest tasks."""
        check_request_id(request.request_id)
        check_reason(request.reason)
        quantity = _QUANTITY.from_pb(request.quantity, "quantity")
        _check_quantity("quantity", quantity)
        if quantity == Quantity():
            raise invalid("quantity", "must not be zero", remedy="Specify devices, cpu or memory.")
        deadline_ms = request.deadline.ToMilliseconds()
        if deadline_ms < self._kill_ms:
            raise invalid(
                "deadline",
                f"{deadline_ms} ms is too short: killing a task may take {self._kill_ms} ms",
            )
        duration_ms = request.duration.ToMilliseconds()
        if not 0 <= duration_ms <= _MAX_DURATION_MS:
            raise invalid("duration", "is not between 0 and 366 days")
        name = f"reclaims/{self._ids.uuid7()}"
        make_event = partial(
            CreateReclaim,
            name=name,
            quantity=quantity,
            deadline_ms=deadline_ms,
            for_ms=duration_ms,
            reason=request.reason,
        )
        return await self._reclaim_from_reply(
            await submit_request(self._commit_loop, request, make_event)
        )

    async def GetReclaim(
        self, request: pb.GetReclaimRequest, context: Context
    ) -> lending_pb2.Reclaim:
        """Return one reclaim."""
        return await self._load_reclaim(request.name)

    async def _load_reclaim(self, name: str) -> lending_pb2.Reclaim:
        body = await self._store.get(SHARD, RECLAIM, name)
        if body is None:
            raise error(
                Reason.NOT_FOUND,
                f"There is no reclaim {name[:80]!r}.",
                remedy="List them: intertie pool reclaims.",
            )
        return RECLAIM_PB.to_pb(_decode_reclaim(body))

    async def ListReclaims(
        self, request: pb.ListReclaimsRequest, context: Context
    ) -> pb.ListReclaimsResponse:
        """List reclaims, newest first."""
        size = page_size(request.page_size)
        before = self._tokens.open_page("reclaims", (), request.page_token)
        rows = await self._store.list_rows(
            RECLAIM, RECLAIMS, before=before, limit=size + 1, descending=True
        )
        more = rows[size - 1].ord if len(rows) > size else ""
        return pb.ListReclaimsResponse(
            reclaims=[RECLAIM_PB.to_pb(_decode_reclaim(row.body)) for row in rows[:size]],
            next_page_token=self._tokens.seal_page("reclaims", (), more),
        )

    async def CancelReclaim(
        self, request: pb.CancelReclaimRequest, context: Context
    ) -> lending_pb2.Reclaim:
        """Make the reclaimed resources available to guests again."""
        check_request_id(request.request_id)
        current = await self._load_reclaim(request.name)
        if current.state == lending_pb2.RECLAIM_STATE_RETURNED:
            return current
        make_event = partial(ReturnReclaim, name=request.name)
        return await self._reclaim_from_reply(
            await submit_request(self._commit_loop, request, make_event)
        )

    async def _reclaim_from_reply(self, reply: object) -> lending_pb2.Reclaim:
        if isinstance(reply, Replayed):
            return await self._load_reclaim(reply.result)
        assert isinstance(reply, Reclaim), f"expected a Reclaim, got {type(reply).__name__}"
        return RECLAIM_PB.to_pb(reply)


def check_policy(policy: Lending) -> None:
    """Validate a lending policy. Raises INVALID_FIELD naming the field."""
    if not 0 <= policy.share <= FULL_SHARE:
        raise invalid(
            "policy.share", f"{policy.share} is not between 0 and {FULL_SHARE} thousandths"
        )
    _check_quantity("policy.floor", policy.floor)
    for name in ("models", "projects", "kinds", "data_classes"):
        names: tuple[str, ...] = getattr(policy, name)
        if len(names) > _MAX_LIST or any(not 0 < len(w) <= _MAX_NAME for w in names):
            raise invalid(f"policy.{name}", f"is not a list of up to {_MAX_LIST} names")
    for kind in policy.kinds:
        if kind not in tuple(Kind):
            raise invalid("policy.kinds", f"{kind!r} is not one of {', '.join(Kind)}")
    if policy.network not in ("", "none", "internet"):
        raise invalid("policy.network", f"{policy.network[:40]!r} is not none or internet")
    _check_caps(policy.caps)
    for i, hours in enumerate(policy.hours):
        _check_hours(f"policy.hours[{i}]", hours)
    for name, value in (("longest_run", policy.longest_run), ("notice", policy.notice)):
        if not 0 <= value <= _MAX_DURATION_MS:
            raise invalid(f"policy.{name}", "is not between 0 and 366 days")


def _check_caps(caps: tuple[ProjectCap, ...]) -> None:
    seen: set[str] = set()
    for i, cap in enumerate(caps):
        if not PROJECT.fullmatch(cap.project):
            raise invalid(f"policy.caps[{i}].project", f"{cap.project[:80]!r} is not a project ID")
        if cap.project in seen:
            raise invalid(f"policy.caps[{i}].project", f"{cap.project} already has a cap")
        seen.add(cap.project)
        _check_quantity(f"policy.caps[{i}].limit", cap.limit)


def _check_quantity(field: str, quantity: Quantity) -> None:
    for name in ("cpu", "memory", "devices"):
        if getattr(quantity, name) < 0:
            raise invalid(f"{field}.{name}", "must not be negative")


def _check_hours(field: str, hours: Hours) -> None:
    if not hours.days or any(not 0 <= day < _DAYS_PER_WEEK for day in hours.days):
        raise invalid(f"{field}.days", "must have days from 0 (Monday) to 6")
    for name in ("start_minute", "end_minute"):
        if not 0 <= getattr(hours, name) <= MINUTES_PER_DAY:
            raise invalid(f"{field}.{name}", f"is not between 0 and {MINUTES_PER_DAY}")
