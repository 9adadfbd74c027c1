"""Verify the list of a run's outputs when it comes from a region that only holds a copy.

The federation has the list, or for a restricted task its salted digest, from the run's own region.
"""

import hashlib
from collections.abc import Sequence

import msgspec

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.federation_session import RunUpdate
from intertie.model.task import StoredFile


def listing_digest(outputs: Sequence[StoredFile], salt: str = "") -> str:
    """Return the SHA-256 of a list in hex. Chunk lists do not count, because copies have none."""
    files = [changed(file, chunk_list="") for file in outputs]
    return hashlib.sha256(msgspec.json.encode([salt, files])).hexdigest()


def recorded_digest(outputs: Sequence[StoredFile]) -> str:
    """Return the digest of `Run.outputs`, where one entry without a path can stand for the list."""
    is_summary = len(outputs) == 1 and not outputs[0].path
    return outputs[0].sha256 if is_summary else listing_digest(outputs)


def check_listing(report: RunUpdate, digest: str, holder: str) -> None:
    """Raise DIGEST_MISMATCH unless a holder's report lists the outputs with a `recorded_digest`."""
    # The digest has no salt if the caller has the whole list.
    if digest not in (listing_digest(report.outputs, salt) for salt in (report.proof_salt, "")):
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The copy in {holder} lists other outputs than the run wrote.",
            remedy="Report this to the operator of that region.",
        )
