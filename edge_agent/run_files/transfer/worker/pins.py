"""The pins of sources that have no commits (ADR 17). No I/O."""

import hashlib
import re
from collections.abc import Iterable, Sequence

from edge_agent.run_files.transfer.listing import ListedFile
from intertie.base.values import changed

_CONTENT_ETAG = re.compile(r'"?(?!0{32})[0-9a-f]{32}(-\d+)?"?')
"""An ETag that changes with the content. Some servers give all objects a constant instead."""


def digest_of_files(files: Iterable[ListedFile]) -> str:
    """Return a digest of the names and versions in a sorted listing."""
    digest = hashlib.sha256()
    for file in files:
        digest.update(ascii((file.name, file.size, file.version)).encode())
    return digest.hexdigest()[:32]


def pinned_objects(objects: Sequence[ListedFile], pin: str) -> tuple[Sequence[ListedFile], str]:
    """Return the objects that `pin` stands for, or else all of them, together with their pin.

    The pin of a bucket is a digest and the time of the newest object. So it can still be met after
    objects were added, or after the same bytes were uploaded again.
    """
    present = _digest_of_objects(objects)
    digest, _, newest_s = pin.partition(" ")
    if digest == present:
        return objects, pin
    if newest_s.isdecimal():
        earlier = [each for each in objects if each.modified_s <= int(newest_s)]
        if digest == _digest_of_objects(earlier):
            return earlier, pin
    return objects, f"{present} {max((each.modified_s for each in objects), default=0)}"


def _digest_of_objects(objects: Iterable[ListedFile]) -> str:
    return digest_of_files(
        changed(each, version=each.validator) if _CONTENT_ETAG.fullmatch(each.validator) else each
        for each in objects
    )
