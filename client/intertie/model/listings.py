"""Verify the list of a run's outputs when it comes from a region that only holds a copy.

The federation has the list, or for a restricted task its salted digest, from the run's own region.
"""

import hashlib
from collections.abc import Sequence

import msgspec

from intertie.errors import Reason, error
from intertie.model.run_update import RunUpdate
from intertie.model.task import OutputTree
from intertie.model.validate.limits import MAX_BYTES


def summarize(outputs: Sequence[OutputTree], salt: str = "") -> tuple[OutputTree, ...]:
    """Return one entry that stands for the trees of a run, if it has any."""
    summary = OutputTree(
        sha256=listing_digest(outputs, salt),
        size=min(sum(tree.size for tree in outputs), MAX_BYTES),
        is_saved=all(tree.is_saved for tree in outputs),
        is_summary=True,
    )
    return (summary,) if outputs else ()


def listing_digest(outputs: Sequence[OutputTree], salt: str = "") -> str:
    """Return the SHA-256 of a list in hex, given the list or its summary."""
    if len(outputs) == 1 and outputs[0].is_summary:
        return outputs[0].sha256
    return hashlib.sha256(msgspec.json.encode([salt, outputs])).hexdigest()


def check_listing(report: RunUpdate, digest: str, holder: str) -> None:
    """Raise DIGEST_MISMATCH unless a holder's report lists the outputs with a `listing_digest`."""
    # The digest has no salt if the caller has the whole list.
    digests = [listing_digest(report.outputs, salt) for salt in (report.proof_salt, "")]
    if digest not in digests or any(tree.is_summary for tree in report.outputs):
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The copy in {holder} lists other outputs than the run wrote.",
            remedy="Report this to the operator of that region.",
        )
