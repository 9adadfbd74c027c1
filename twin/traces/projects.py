"""Give the accounts of a trace project IDs, without merging any two of them."""

import re
from collections.abc import Iterable
from itertools import count


def project_ids(names: Iterable[str]) -> dict[str, str]:
    """Return the ID for each name. A name that is an ID keeps it, and others get a number."""
    wanted = {name: _ascii_form(name) for name in names}
    ids = {name: name for name, id_ in wanted.items() if name == id_}
    taken = set(ids)
    numbers = count(2)
    for name, stem in wanted.items():
        if name in ids:
            continue
        id_ = stem
        while id_ in taken:
            id_ = f"{stem}-{next(numbers)}"
        ids[name] = id_
        taken.add(id_)
    return ids


def _ascii_form(name: str) -> str:
    words = re.findall("[a-z0-9]+", name.lower())
    return "-".join(words) or ("project" if name else "default")
