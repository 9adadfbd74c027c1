"""Keeps the totals of the arrays that were read last, so that each view does not sum them again."""

from collections.abc import Iterable, Sequence

from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.sums import SumQuery
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.model.arrays import array_id_of

MAX_ARRAYS = 1_000
_Totals = dict[object, Charge]


class ArrayTotals:
    """The database sums an array once, and each commit of the rater is then added to that sum.

    The totals belong to one version of the store. Any other commit, such as a credit note or one by
    another replica, discards them all.
    """

    def __init__(self, store: ChargeStore) -> None:
        self._store = store
        self._version = -1
        self._arrays: dict[str, _Totals] = {}
        """By ID, the least recently read first."""
        store.watchers.append(self._on_added)

    async def of(self, array: str) -> list[Charge]:
        """Return the charges of all kinds of an array's members, summed by payer and line."""
        version = await self._store.version()
        self._expect(version)
        totals = self._arrays.pop(array, None)
        if totals is None:
            totals = {}
            query = SumQuery(array=array, kinds=tuple(ChargeKind))
            _add(totals, [each async for each in self._store.sums(query)])
            if not version == await self._store.version() == self._version:
                return list(totals.values())  # They may have only a part of the newer commit.
        self._arrays[array] = totals
        if len(self._arrays) > MAX_ARRAYS:
            del self._arrays[next(iter(self._arrays))]
        return list(totals.values())

    def _expect(self, version: int) -> None:
        if version != self._version:
            self._arrays.clear()
            self._version = version

    def _on_added(self, version: int, charges: Sequence[Charge]) -> None:
        self._expect(version)
        self._version += 1
        for charge in charges if self._arrays else ():
            if (totals := self._arrays.get(array_id_of(charge.task))) is not None:
                _add(totals, [charge])


def _add(totals: _Totals, charges: Iterable[Charge]) -> None:
    for charge in charges:
        key = (charge.payer, charge.currency, charge.line)
        if key in totals:
            totals[key] = totals[key].plus(charge)
        else:
            totals[key] = changed(charge, task="", hour_ms=0, model="", reason="", labels={})
