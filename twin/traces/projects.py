"""Give the accounts of a trace project IDs, without merging any two of them."""

import re
import unicodedata
from collections.abc import Iterable
from itertools import count


def project_ids(names: Iterable[str]) -> dict[str, str]:
    """Return the ID for each name. A name that is an ID keeps it, and others get a number."""
    forms = {name: unicodedata.normalize("NFKD", name) for name in names}  # é has two encodings.
    wanted = {form: _ascii_form(form) for form in forms.values()}
    ids = {form: form for form, id_ in wanted.items() if form == id_}
    taken = set(ids)
    numbers = count(2)
    for form, stem in wanted.items():
        if form in ids:
            continue
        id_ = stem
        while id_ in taken:
            id_ = f"{stem}-{next(numbers)}"
        ids[form] = id_
        taken.add(id_)
    return {name: ids[form] for name, form in forms.items()}


def _ascii_form(name: str) -> str:
    words = re.findall("[a-z0-9]+", name.lower())
    return "-".join(words) or ("project" if name else "default")
