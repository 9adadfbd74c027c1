"""Take an item back from a lender that needs its space.

The lender offers the item again and again, so nothing about an offer is stored. Its location is
given up before it is answered, or it and the other holder could each rely on the other's copy.
"""

from dataclasses import dataclass

from federation.domain.copies.attempts import CopyAttempts
from federation.domain.copies.catalog import DataCatalog
from federation.domain.copies.items import describe_item
from federation.domain.copies.losses import (
    dropped_at,
    is_current_snapshot,
    reported_item,
    with_locations,
)
from federation.domain.copies.regions import CopyRegions
from federation.domain.events import DataOffered, OfferState
from intertie.model.codes import EventReason
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.task import Task


@dataclass(frozen=True, slots=True)
class OfferedItems:
    """Answers the offers of lenders. The loop makes the copies for `CopyState.offered`."""

    catalog: DataCatalog
    regions: CopyRegions
    attempts: CopyAttempts

    def on_offer(self, task: Task, offer: DataOffered, now_ms: int) -> OfferState:
        """Give up the lender's location if another region keeps the item, or else ask one to."""
        region, item = offer.region, reported_item(task, offer)
        if item is None or not self.regions.only_lends(region):
            return OfferState.REFUSED
        is_checkpoint = item.kind is ItemKind.CHECKPOINT
        if is_checkpoint and task.live_run is not None and task.region == region:
            return OfferState.REFUSED
        location = item.location(region)
        if location is None:  # The handover of an ended task's checkpoint replaces its location.
            is_replaced = is_checkpoint and offer.manifest == item.sha256
            is_done = is_replaced and self._is_kept_elsewhere(item, region)
            return OfferState.DONE if is_done else OfferState.REFUSED
        if is_checkpoint and not is_current_snapshot(task, offer):
            return OfferState.REFUSED
        state = self.attempts.state(task)
        if not self._is_kept_elsewhere(item, region):
            state.offered[item.key] = region
            self.catalog.mark(task.id)
            has_place = self.attempts.destinations(task, item, region) and not state.backoff_ns
            return OfferState.UNDER_WAY if has_place else OfferState.REFUSED
        state.offered.pop(item.key, None)
        if location.has_data:
            message = f"{region} needed space, and has handed {describe_item(item)} back"
            dropped = dropped_at(region, task, item, now_ms, message)
            after = with_locations(task, dropped, self.regions)
            self.catalog.save(task, after, EventReason.COPY_LOST, message)
        return OfferState.DONE

    def _is_kept_elsewhere(self, item: StoredItem, region: str) -> bool:
        """A plain copy may be dropped when its region is full, so it does not count."""
        others = (each for each in item.intact_primaries if each != region)
        return any(self.regions.stays(each) and self.regions.is_connected(each) for each in others)
