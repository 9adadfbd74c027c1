"""Tell from two summaries of a region whether a waiting task could gain from the difference."""

from intertie.base.values import changed
from intertie.model.pool import Summary


def has_other_load(before: Summary, after: Summary) -> bool:
    """Return whether the free or lent resources differ, or the region's queue is shorter."""
    if after.queued < before.queued or after.classes != before.classes:
        return True
    return _lent(before) != _lent(after)


def has_other_terms(before: Summary, after: Summary) -> bool:
    """Return whether other tasks may pass the region's filters, whatever its load."""
    if (before.accepting, before.health > 0) != (after.accepting, after.health > 0):
        return True
    if before.reservations_digest != after.reservations_digest:
        return True
    if before.unavailable != after.unavailable:  # Only the reason for a wait changes.
        return True
    if _lending_policy(before) != _lending_policy(after):
        return True
    return before.classes != after.classes and _hardware(before) != _hardware(after)


def _lent(summary: Summary) -> object:
    terms = summary.lending
    return terms and (terms.left_cpu, terms.left_memory, terms.left_devices, terms.left_share)


def _lending_policy(summary: Summary) -> object:
    return summary.lending and changed(
        summary.lending, closes_in_ms=0, left_cpu=0, left_memory=0, left_devices=0, left_share=0
    )


def _hardware(summary: Summary) -> object:
    return [
        changed(
            each,
            free_cpu=0,
            free_memory=0,
            free_disk=0,
            free_blocks={},
            free_shares={},
            saturated=0,
        )
        for each in summary.classes
    ]
