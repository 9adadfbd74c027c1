"""Estimate how much of a snapshot consists of saves that a newer one has replaced.

The result only selects a piece of advice. Shards and results are numbered too, so a name counts
only if it is typical of saves.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable

from edge_agent.domain.snapshot_paths import prefix_of
from intertie.model.spec import FileRef

_SAVE = re.compile(r"(?:checkpoint|ckpt|save|snapshot|step|epoch|iter)[-_=.]?(\d++)(?!-of-)")
_SAVE_IN_CHECKPOINT_DIRECTORY = re.compile(r"(?:(?:model|state|weights)[-_.]?)?(\d++)(?!-of-)")


def old_saves_bytes(entries: Iterable[FileRef]) -> int:
    """Return the size of all numbered saves except the highest of each series."""
    series = defaultdict[str, Counter[int]](Counter)
    for entry in entries:
        found = _SAVE.search(entry.path)
        if found is None and not prefix_of(entry.path):
            found = _SAVE_IN_CHECKPOINT_DIRECTORY.match(entry.path)
        if found is not None and entry.hardlink in ("", entry.path):
            name = entry.path[: found.start(1)]
            series[name][int(found[1])] += entry.size
    return sum(sizes.total() - sizes[max(sizes)] for sizes in series.values())
