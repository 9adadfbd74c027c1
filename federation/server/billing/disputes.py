"""The federation's DisputeService (docs/billing/disputes.md)."""

from collections.abc import AsyncIterator, Callable
from functools import partial

from federation.domain.billing.accounts import Accounts
from federation.domain.events import NotifyProject
from federation.server.billing.credits import (
    cost_of,
    goodwill_charge,
    issue_credit_note,
    reverse_charges,
)
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.statements import (
    check_hours,
    task_charges,
)
from federation.server.billing.reports.service import parse_amount
from intertie.api.metering.v1 import dispute_service_pb2 as pb
from intertie.api.metering.v1 import dispute_service_pb2_grpc as pb_grpc
from intertie.base.values import changed
from intertie.billing.pricing.charges import BILLED, Charge
from intertie.billing.pricing.invoice import CreditBearer, CreditOrder, Invoice
from intertie.errors import Reason, error, invalid
from intertie.formats.text import trim_zeros
from intertie.identity.spiffe import Role
from intertie.model.disputes import Dispute, DisputeState
from intertie.model.names import TASK_ID
from intertie.wire.disputes import dispute_to_pb
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied
from serverlib.runtime.commit_loop import CommitLoop

MAX_TEXT_CHARS = 500
MAX_DISPUTES = 10
"""The limit for one task and region."""


class DisputeServicer(pb_grpc.DisputeServiceServicer):
    """Implements DisputeService. See docs/reference/protocol.md for the methods."""

    def __init__(
        self, billing: Billing, accounts: Callable[[], Accounts], commit_loop: CommitLoop
    ) -> None:
        self._commit_loop = commit_loop
        self._billing = billing
        self._store = billing.store
        self._accounts = accounts

    async def OpenDispute(
        self, request: pb.OpenDisputeRequest, context: Context
    ) -> pb.OpenDisputeResponse:
        reason = _line("reason", request.reason)
        await self._billing.catch_up()
        # This searches all payers and months. A tenant must not be able to pause rating with it.
        charges = await self._charges(request.task, request.region)
        async with self._billing.changing(recheck=False) as (version, now_ms):
            known = [each async for each in self._store.disputes(request.task)]
            disputes = []
            for region in sorted({charge.region for charge in charges}):
                own = [charge for charge in charges if charge.region == region]
                dispute = _repeated([each for each in known if each.region == region], reason)
                if dispute is None:
                    dispute = _new_dispute(request.task, len(known) + 1, own, reason, now_ms)
                    known.append(dispute)
                disputes.append(dispute)
            await self._store.put_disputes(version, disputes)
        return pb.OpenDisputeResponse(disputes=map(dispute_to_pb, disputes))

    async def PullDisputes(
        self, request: pb.PullDisputesRequest, context: Context
    ) -> AsyncIterator[pb.PullDisputesResponse]:
        async for dispute in self._store.disputes():
            if _concerns_caller(dispute, ""):
                yield pb.PullDisputesResponse(dispute=dispute_to_pb(dispute))

    async def RejectDispute(
        self, request: pb.RejectDisputeRequest, context: Context
    ) -> pb.RejectDisputeResponse:
        reason = _line("reason", request.reason)
        async with self._billing.changing(recheck=False) as (version, _):
            rejected = []
            is_new = False
            async for dispute in self._store.disputes(_task_id(request.task)):
                after = _rejected(dispute, reason)
                may_reject = dispute.state is DisputeState.OPEN or dispute == after
                if may_reject and _concerns_caller(dispute, request.region):
                    rejected.append(after)
                    is_new |= dispute != after
            if not rejected:
                message = f"Task {request.task} has no open dispute that you may answer."
                raise error(Reason.NOT_FOUND, message, remedy="List them: intertie bill disputes")
            await self._store.put_disputes(version, rejected)
        if is_new and caller().role is not Role.PROJECT:
            verb = "answered by the operator" if caller().region else "rejected"
            line = f"The dispute of task {request.task} was {verb}. See: intertie bill disputes"
            await self._notify(rejected[0].project, line)
        return pb.RejectDisputeResponse(disputes=map(dispute_to_pb, rejected))

    async def IssueCredit(
        self, request: pb.IssueCreditRequest, context: Context
    ) -> pb.IssueCreditResponse:
        order = _order_of(request)
        async with self._billing.changing(recheck=True) as (version, now_ms):
            if order.task:
                charges = _of_one_bill(
                    await self._charges(order.task, order.region), request.payer, order
                )
            else:
                charges = [await self._goodwill(order, request.payer, now_ms)]
            note = earlier = await self._earlier_note(charges[0].payer, order)
            if note is None:
                await self._check_may_start_series()
                negative = reverse_charges(order, charges) if order.task else charges
                note = await issue_credit_note(
                    self._store,
                    version,
                    self._billing.issuer,
                    order,
                    negative,
                    now_ms,
                    closes_disputes=not caller().region,
                )
        amount = f"{note.total.removeprefix('-')} {note.currency}"
        if order.task and earlier is None:
            line = f"Credit note {note.number} returns {amount} for task {order.task}."
            await self._notify(charges[0].project, line)
        return pb.IssueCreditResponse(
            number=note.number,
            amount=amount,
            borne_by=order.borne_by,
            repeated=earlier is not None,
        )

    async def _check_may_start_series(self) -> None:
        """Refuse an operator the first document after a restore, which voids the lost ones."""
        if caller().region and await self._store.last_serial() < self._billing.issuer.series_start:
            message = "The federation was restored, and a credit note would void its lost invoices."
            remedy = "Ask the billing team to issue this credit, or wait for the next invoice."
            raise error(Reason.WRONG_STATE, message, remedy=remedy)

    async def _notify(self, project: str, line: str) -> None:
        await self._commit_loop.call(partial(NotifyProject, project=project, line=line))

    async def _charges(self, task: str, region: str) -> list[Charge]:
        """Return the hourly charges of a task that concern the caller. There is at least one."""
        charges = [
            charge
            async for charge in task_charges(self._store, _task_id(task))
            if charge.kind in BILLED and _concerns_caller(charge, region)
        ]
        if not charges:
            where = f" in {region[:80]}" if region else ""
            message = f"Task {task} has no charge{where} that you may read."
            raise error(
                Reason.NOT_FOUND, message, remedy="Check the ID, or wait a minute for its usage."
            )
        return charges

    async def _goodwill(self, order: CreditOrder, payer: str, now_ms: int) -> Charge:
        if (
            order.borne_by is CreditBearer.OPERATOR
            or order.region
            or order.start_ms
            or order.end_ms
        ):
            problem = (
                "is required for a region, a range of hours, or a credit that an operator bears"
            )
            raise invalid("task", problem, remedy="Name the task whose charge you credit.")
        if not payer or order.amount is None:
            remedy = "Name a task, or give --payer and --amount."
            raise invalid(
                "amount" if payer else "payer", "is required without a task", remedy=remedy
            )
        accounts = self._accounts()
        if not accounts.exists(payer):
            raise accounts.not_found(payer[:80])
        if order.amount.currency not in {c.currency async for c in self._store.totals(payer=payer)}:
            accounts.check_currency("amount", order.amount.currency)
        return goodwill_charge(payer, order.amount, now_ms)

    async def _earlier_note(self, payer: str, order: CreditOrder) -> Invoice | None:
        async for note, _ in self._store.invoices(payer=payer):
            if note.credit == order:
                return note
            if note.credit and order.request_id and note.credit.request_id == order.request_id:
                message = f"request_id: {order.request_id!r} names another credit, {note.number}."
                raise error(Reason.ALREADY_EXISTS, message, remedy="Use another ID.")
        return None


def _rejected(dispute: Dispute, reason: str) -> Dispute:
    """Apply the caller's rejection. An operator cannot close a dispute of its own charge."""
    if caller().role is Role.PROJECT:
        return changed(dispute, state=DisputeState.WITHDRAWN)
    state = DisputeState.OPEN if caller().region else DisputeState.REJECTED
    return changed(dispute, state=state, answer=reason)


def _order_of(request: pb.IssueCreditRequest) -> CreditOrder:
    own_region = caller().region
    bearer = request.borne_by or (CreditBearer.OPERATOR if own_region else CreditBearer.FEDERATION)
    if bearer not in list(CreditBearer):
        raise invalid("borne_by", f"expected operator or federation, got {bearer[:40]!r}")
    if own_region and (bearer != CreditBearer.OPERATOR or request.region not in ("", own_region)):
        raise denied(f"{caller()} may issue only credits that {own_region} bears.")
    amount = parse_amount("amount", request.amount)
    if amount is not None and not amount.total_nanos:
        raise invalid("amount", "must be above 0")
    check_hours(request.start_ms, request.end_ms)
    return CreditOrder(
        task=request.task,
        region=own_region or request.region,
        start_ms=request.start_ms,
        end_ms=request.end_ms,
        amount=amount,
        borne_by=CreditBearer(bearer),
        reason=_line("reason", request.reason),
        request_id=request.request_id and _line("request_id", request.request_id),
    )


def _of_one_bill(charges: list[Charge], payer: str, order: CreditOrder) -> list[Charge]:
    """Select the charges of one payer and currency, which is what a credit note covers."""
    for field, name, wanted in (
        ("payer", "payer", payer),
        ("amount", "currency", order.amount.currency if order.amount else ""),
    ):
        found = sorted({getattr(charge, name) for charge in charges})
        charges = [charge for charge in charges if wanted in ("", getattr(charge, name))]
        if not charges or (not wanted and len(found) > 1):
            raise invalid(field, f"must name a {name} of the task's charges: {', '.join(found)}")
    return charges


def _repeated(earlier: list[Dispute], reason: str) -> Dispute | None:
    """Return the dispute with this reason, or None if another one may be opened."""
    for dispute in earlier:
        if dispute.reason == reason and dispute.state is not DisputeState.WITHDRAWN:
            return dispute
        if dispute.state is DisputeState.OPEN:
            message = f"The task has an open dispute with {dispute.region}: {dispute.reason}"
            raise error(
                Reason.ALREADY_EXISTS,
                message,
                remedy="Wait for the billing team, or close it with --withdraw.",
            )
    if len(earlier) >= MAX_DISPUTES:
        message = f"The task has had {MAX_DISPUTES} disputes with {earlier[0].region}."
        raise error(Reason.QUOTA_EXCEEDED, message, remedy="Ask the federation's billing team.")
    return None


def _new_dispute(
    task: str, number: int, charges: list[Charge], reason: str, now_ms: int
) -> Dispute:
    amounts = []
    for currency in sorted({charge.currency for charge in charges}):
        cost = cost_of(charge for charge in charges if charge.currency == currency)
        amounts.append(f"{trim_zeros(f'{cost:.9f}')} {currency}")
    return Dispute(
        task=task,
        number=number,
        region=charges[-1].region,
        project=charges[-1].project,
        payer=charges[-1].payer,
        charge=", ".join(amounts),
        reason=reason,
        created_ms=now_ms,
        state=DisputeState.OPEN,
    )


def _concerns_caller(item: Charge | Dispute, region: str) -> bool:
    identity = caller()
    if identity.role is Role.PROJECT and identity.project not in (item.project, item.payer):
        return False
    return identity.region in (None, item.region) and region in ("", item.region)


def _task_id(text: str) -> str:
    if not TASK_ID.fullmatch(text):
        remedy = "Copy it from `intertie bill disputes` or `intertie bill usage --by task`."
        raise invalid("task", f"{text[:80]!r} is not a full task ID", remedy=remedy)
    return text


def _line(field: str, text: str) -> str:
    """Validate a text. Other parties print it, so it must not contain terminal controls."""
    text = " ".join(text.split())
    if not 0 < len(text) <= MAX_TEXT_CHARS or not text.isprintable():
        raise invalid(field, f"must have 1 to {MAX_TEXT_CHARS} printable characters")
    return text
