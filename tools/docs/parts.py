"""Generated parts of pages that are otherwise written by hand."""

import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path


def with_parts(page: Path, parts: Mapping[str, Callable[[], Iterable[str]]]) -> str:
    """Return a page with new lines between each `<!-- begin NAME -->` and `<!-- end NAME -->`."""
    text = page.read_text(encoding="utf-8")
    for name, lines in parts.items():
        begin, end = f"<!-- begin {name} -->", f"<!-- end {name} -->"
        found = re.search(f"{begin}.*?{end}", text, re.DOTALL)
        assert found, f"{page.name} has no part {name}"
        text = text.replace(found[0], "\n".join([begin, *lines(), end]))
    return text
