"""Gives charges that were stored without them their device model and the reason of a credit.

Both come from the signed records that a charge cites. A charge without such records follows the
device time of its task. No amount changes, so invoices and the feed stay as they are.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from federation.server.billing.metering.logs import MeteringLogs, parse_entry
from federation.server.region.validation import origin_of
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.usage import Record
from intertie.billing.metering.schema import CORRECTIONS
from intertie.billing.pricing.charges import MODEL_METERS, Charge, ChargeKind
from intertie.billing.pricing.skus import lost_times
from intertie.errors import IntertieError
from intertie.model.meters import DEVICE_METER
from intertie.model.units import HOUR_MS

TASKS_PER_COMMIT = 100
_RECORD_KINDS = {
    ChargeKind.USAGE: ("usage",),
    ChargeKind.CORRECTION: CORRECTIONS,
    ChargeKind.CREDIT: ("run_end",),
}
_Weights = Counter[tuple[str, str]]
"""The relative size of each model and reason."""
_log = logger(__name__)


class ChargeAttributor:
    """Works through `ChargeStore.unattributed`. The caller pauses rating during each call."""

    def __init__(self, store: ChargeStore, logs: MeteringLogs, trust_domain: str) -> None:
        self._store = store
        self._logs = logs
        self._trust_domain = trust_domain
        self._after = ""

    async def run_page(self) -> bool:
        """Complete the next tasks. Return False at the end of the list, which then starts again.

        A task whose records cannot be read, for example without the archive, stays in the list.
        """
        version = await self._store.version()
        tasks = await self._store.unattributed(self._after, TASKS_PER_COMMIT)
        done = []
        old: list[Charge] = []
        new: list[Charge] = []
        problem = ""
        for task, places in tasks.items():
            charges = [
                charge
                for payer, period in places
                async for charge in self._store.charges(period, payer, task_prefix=task)
            ]
            try:
                replacements = await self._attribute(charges)
            except IntertieError as exc:
                problem = exc.message
                continue
            done.append(task)
            old += [charge for charge, _ in replacements]
            new += [share for _, shares in replacements for share in shares]
        if problem:
            _log.warning("cannot read the device models of older charges", error=problem)
        if done:
            await self._store.attribute(version, done, old, new)
        self._after = max(tasks, default="")
        return bool(tasks)

    async def _attribute(self, charges: Sequence[Charge]) -> list[tuple[Charge, list[Charge]]]:
        """Return each incomplete charge of one task, with the charges that replace it."""
        replacements = []
        devices = [charge for charge in charges if charge.model]
        others = []
        for charge in charges:
            if charge.model or charge.reason:
                continue
            if charge.records and (
                charge.meter == DEVICE_METER or charge.kind is ChargeKind.CREDIT
            ):
                shares = list(_split(charge, await self._weights_in_log(charge)))
                replacements.append((charge, shares))
                devices += shares
            elif charge.meter in MODEL_METERS:
                others.append(charge)
        return replacements + [(c, list(_split(c, _weights_beside(c, devices)))) for c in others]

    async def _weights_in_log(self, charge: Charge) -> _Weights:
        ends = {charge.first_seq, charge.last_seq}
        records = [each for seq in ends for each in await self._read(charge, seq, seq)]
        ranks = {(each.get("run"), each.get("rank")) for each in records}
        if charge.records > len(ends) and len(ranks) > 1:  # One rank never changes its model.
            records = await self._read(charge, charge.first_seq, charge.last_seq)
        if charge.kind is ChargeKind.CREDIT:
            return _credit_weights(charge, records)
        records = [each for each in records if each.get("meter") == charge.meter]
        in_hour = [each for each in records if 0 <= each["start_ms"] - charge.hour_ms < HOUR_MS]
        weights = _Weights()
        for record in in_hour or records:
            weights[record.get("model", ""), ""] += abs(record["quantity"])
        return weights

    async def _read(self, charge: Charge, first: int, last: int) -> list[Record]:
        """Return the records of a charge's task and kind in a range of its region's log."""
        origin = origin_of(self._trust_domain, charge.region)
        task = charge.task.encode()
        kinds = _RECORD_KINDS[charge.kind]
        records: list[Record] = []
        async for _, leaves in self._logs.entries(origin, first, last + 1):
            for leaf in leaves:
                record = parse_entry(leaf) if task in leaf else None
                if record and record.get("task") == charge.task and record.get("kind") in kinds:
                    records.append(record)
        return records


def _credit_weights(charge: Charge, run_ends: Sequence[Record]) -> _Weights:
    weights = _Weights()
    for record in run_ends:
        model = record.get("model", "") if charge.meter in MODEL_METERS else ""
        for reason, lost_ms in lost_times(record).items():
            if reason != "mismatch" or charge.meter in MODEL_METERS:
                weights[model, reason] += lost_ms
    return weights


def _weights_beside(charge: Charge, devices: Sequence[Charge]) -> _Weights:
    """Weigh the models by the task's device time in the region, if possible in the same hour."""
    usage = [c for c in devices if c.kind is ChargeKind.USAGE and c.region == charge.region]
    weights = _Weights()
    for each in [c for c in usage if c.hour_ms == charge.hour_ms] or usage:
        weights[each.model, ""] += each.quantity
    return weights


def _split(charge: Charge, weights: Mapping[tuple[str, str], int]) -> Iterator[Charge]:
    """Divide a charge into shares that add up to it exactly."""
    positive = {key: weight for key, weight in weights.items() if weight > 0} or {("", ""): 1}
    left = sum(positive.values())
    rest = {name: getattr(charge, name) for name in ("quantity", "pricing_nanos", "records")}
    for (model, reason), weight in sorted(positive.items()):
        share = {name: value * weight // left for name, value in rest.items()}
        yield changed(charge, model=model, reason=reason, **share)
        rest = {name: value - share[name] for name, value in rest.items()}
        left -= weight
