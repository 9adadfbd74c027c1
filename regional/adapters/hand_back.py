"""Hand the results and snapshots of a partner back, when their space is needed.

The region asks the partner to keep each of them in another of its regions, and drops one only when
the partner has confirmed that. So a partner that is down or full loses nothing, and keeps the space
until the operator discards it.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from intertie.api.federation.v1.task_service_pb2 import StoredRun
from intertie.model.partners import federation_of
from regional.adapters.data_review import CheckRuns
from regional.adapters.loss_reports import stored_items
from regional.storage.task_data import READER, RESULTS, TaskData
from serverlib.blobs.references import BATCH, Reference, StorageClass
from serverlib.blobs.space import StoreSpace

_KEPT = (StorageClass.RESULT, StorageClass.COPY, StorageClass.SNAPSHOT)


@dataclass(eq=False)
class HandBack:
    """`drop` drops a reference, and reports that to its federation."""

    space: StoreSpace
    data: TaskData
    check_runs: CheckRuns
    drop: Callable[[Reference], Awaitable[bool]]

    def __post_init__(self) -> None:
        self._skipped: dict[str, set[str]] = {}
        """For each partner, the references that it has not taken in the current round."""

    async def sweep(self, partner: str) -> int:
        """Offer data for the space that is missing, and return how many items went."""
        missing = await self.space.to_hand_back(partner) if partner else 0
        if missing <= 0:
            self._skipped.pop(partner, None)
            return 0
        offers = await self._next_offers(partner, missing)
        statuses = await self.check_runs([item for _, item in offers]) if offers else ()
        count = 0
        for (reference, item), status in zip(offers, statuses, strict=True):
            if status.is_handed_back:
                await self._drop_item(reference, item)
                count += 1
            elif not status.is_handing_back:
                self._skipped[partner].add(reference.key)
        if not offers:
            self._skipped[partner].clear()
        return count

    async def _next_offers(self, partner: str, missing: int) -> list[tuple[Reference, StoredRun]]:
        skipped = self._skipped.setdefault(partner, set())
        offers = []
        for storage_class in _KEPT:
            async for page in self.data.references.of_class(storage_class):
                for each in page:
                    if federation_of(each.project) != partner or each.key in skipped:
                        continue
                    for item in stored_items(each, each.trees)[:1]:
                        item.offered_item, item.lost_item = item.lost_item, ""
                        offers.append((each, item))
                        missing -= each.size
                    if missing <= 0 or len(offers) == BATCH:
                        return offers
        return offers

    async def _drop_item(self, reference: Reference, item: StoredRun) -> None:
        """The results of a run have several references: its outputs, and the log of each rank."""
        references = [reference]
        if item.offered_item == "RESULTS":
            references = await self.data.owned(item.task, f"{RESULTS}{item.run}/")
        for each in references:
            if stored_items(each, each.trees):
                await self.drop(each)
        for lease in await self.data.owned(item.task, READER):
            # The lease of the region that has taken a snapshot would keep its blobs.
            if lease.trees and set(lease.trees) <= set(reference.trees):
                await self.drop(lease)
        await self.data.references.collect(reference.project)
