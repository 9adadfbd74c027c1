"""The PoolService methods for the lending policy and reclaims (docs/operate/run-a-region.md)."""

from functools import partial

from intertie.api.regional.v1 import lending_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.base.codec import decoder
from intertie.base.interfaces import IdSource
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.lending import (
    Lending,
    Quantity,
    Reclaim,
)
from intertie.model.tags import suggestion
from intertie.model.units import format_millis
from intertie.model.validate.lending import MAX_DURATION_MS, check_policy, check_quantity
from intertie.rules.residency.parser import decode_policy
from intertie.rules.scheduling.rehearsal import Change
from intertie.wire.canonical import check_request_id
from intertie.wire.mapping import mapper
from regional.domain.core import RegionCore
from regional.domain.events import CreateReclaim, ReturnReclaim, SetLending
from regional.domain.lending.residency import KnownPolicy
from regional.domain.rows import LENDING, POLICY, RECLAIM, RECLAIMS, SHARD, SINGLETON_KEY
from regional.server.pool.requests import submit_request
from regional.server.validation import check_reason, page_size
from serverlib.gate.gate import ChangeGate
from serverlib.model.store import Store
from serverlib.rpc.call import Context
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.effects import Replayed
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.wire.tokens import Tokens

LENDING_PB = mapper(Lending, lending_pb2.Lending)
RECLAIM_PB = mapper(Reclaim, lending_pb2.Reclaim)
_QUANTITY = mapper(Quantity, lending_pb2.Quantity)
_decode_lending, _decode_reclaim = decoder(Lending), decoder(Reclaim)


class LendingMethods:
    """A mixin of `PoolServicer`. It validates requests and submits them to the core.

    Args:
        commit_loop: Submits requests to the core.
        store: Holds the lending policy and the reclaims.
        tokens: Creates and verifies page tokens.
        ids: Generates the names of reclaims.
        kill_ms: The time to kill a task, which is the minimum deadline of a reclaim.
        initial_lending: The policy until an operator sets one.
        gate: Rehearses changes of the policy.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        store: Store,
        tokens: Tokens,
        ids: IdSource,
        kill_ms: int,
        initial_lending: Lending,
        gate: ChangeGate,
    ) -> None:
        self._commit_loop = commit_loop
        self._store = store
        self._tokens = tokens
        self._ids = ids
        self._kill_ms = kill_ms
        self._initial_lending = initial_lending
        self._gate = gate

    async def GetLendingPolicy(
        self, request: pb.GetLendingPolicyRequest, context: Context
    ) -> lending_pb2.Lending:
        """Return the lending policy."""
        return await self._load_policy()

    async def _load_policy(self) -> lending_pb2.Lending:
        body = await self._store.get(SHARD, LENDING, SINGLETON_KEY)
        return LENDING_PB.to_pb(
            _decode_lending(body) if body is not None else self._initial_lending
        )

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
                raise invalid(
                    "policy.data_classes", problem, remedy="See `intertie admin policy get`."
                )

        current = LENDING_PB.from_pb(await self._load_policy())
        required_etag = request.etag
        # A policy file that leaves these fields out must not end the agreement with a home.
        if not request.replace_home and (current.home_projects or current.protect_guests):
            policy = changed(
                policy,
                home_projects=policy.home_projects or current.home_projects,
                protect_guests=policy.protect_guests or current.protect_guests,
            )
            required_etag = request.etag or str(current.revision)

        async def apply(etag: str) -> object:
            make_event = partial(
                SetLending, policy=policy, revision=int(required_etag or etag or -1)
            )
            return await submit_request(self._commit_loop, request, make_event)

        core = self._commit_loop.runtime.core
        if not isinstance(core, RegionCore):
            raise commit_unconfirmed_error()
        # The active reclaims outlast the change, so the rehearsal has them on both sides.
        change = Change(lending={core.site.region: core.lender.with_reclaims(policy)})
        is_ban = policy != current and changed(policy, banned_users=current.banned_users) == current
        if is_ban and not request.gate.ListFields():  # The twin has no users, and a ban is urgent.
            reply = await apply(str(current.revision))
        else:
            reply = await self._gate.run(request, change, str(current.revision), apply) or policy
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
        check_quantity("quantity", quantity)
        if quantity == Quantity():
            raise invalid("quantity", "must not be zero", remedy="Specify devices, cpu or memory.")
        deadline_ms = request.deadline.ToMilliseconds()
        if deadline_ms < self._kill_ms:
            raise invalid(
                "deadline",
                f"{format_millis(deadline_ms)} is too short: "
                f"killing a task may take {format_millis(self._kill_ms)}",
            )
        duration_ms = request.duration.ToMilliseconds()
        if not 0 <= duration_ms <= MAX_DURATION_MS:
            raise invalid("duration", "is not between 0 and 366 days")
        name = f"reclaims/{self._ids.uuid7()}"
        make_event = partial(
            CreateReclaim,
            name=name,
            quantity=quantity,
            deadline_ms=deadline_ms,
            for_ms=duration_ms,
            immediate=request.immediate,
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
                remedy="List them: intertie pool lending.",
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
