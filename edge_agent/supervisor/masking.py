"""Replace the values of secrets in a byte stream, wherever its chunks are split.

Masking prevents accidents. It cannot stop a task that prints a secret in another encoding.
"""

import json
from collections.abc import Iterable
from typing import Final

MASK: Final = b"***"
_MIN_LINE: Final = 8
"""Shorter lines of a multi-line value, such as `{`, are masked only as part of the whole value."""
_MAX_PATTERNS: Final = 256
"""Bounds the work per chunk. Whole values come first, so only single lines can be left out."""
_PREFIX: Final = 32


class Masker:
    """Masks each value, also when it is escaped as JSON, and each line of a multi-line value."""

    def __init__(self, values: Iterable[str]) -> None:
        whole = [value.strip() or value for value in values]
        escaped = [json.dumps(value)[1:-1] for value in whole]
        lines = [line.strip() for value in whole for line in value.splitlines()]
        patterns = dict.fromkeys([*whole, *escaped, *(x for x in lines if len(x) >= _MIN_LINE)])
        self._patterns = [pattern.encode() for pattern in patterns if pattern][:_MAX_PATTERNS]
        self._held = b""
        self._masked = 0
        """Number of bytes at the start of `_held` that an emitted mask already covers."""

    def feed(self, chunk: bytes, *, final: bool = False) -> bytes:
        """Return the masked output. Unless `final`, hold back an end that may begin a secret."""
        data = self._held + chunk
        cut = len(data)
        if not final:
            cut = min((_partial_match(data, each) for each in self._patterns), default=cut)
        parts, done = [], self._masked
        for start, end in sorted(self._matches(data)):
            if start >= cut:
                break
            if start >= done:
                parts += [data[done:start], MASK]
            done = max(done, end)
        parts.append(data[done:cut])
        self._held, self._masked = data[cut:], max(0, done - cut)
        return b"".join(parts)

    def _matches(self, data: bytes) -> Iterable[tuple[int, int]]:
        for pattern in self._patterns:
            start = data.find(pattern)
            while start >= 0:
                yield start, start + len(pattern)
                start = data.find(pattern, start + len(pattern))


def mask_text(text: str, values: Iterable[str]) -> str:
    """Return a complete text with all values masked."""
    return Masker(values).feed(text.encode(errors="replace"), final=True).decode(errors="replace")


def _partial_match(data: bytes, pattern: bytes) -> int:
    """Return the first offset at which the rest of the data may begin the pattern.

    At most `_PREFIX` bytes are compared, so that no input takes quadratic time.
    """
    first = max(0, len(data) - len(pattern) + 1)
    at = data.find(pattern[:_PREFIX], first)
    if at >= 0:
        return at
    at = data.find(pattern[:1], max(first, len(data) - _PREFIX))
    while at >= 0 and not pattern.startswith(data[at:]):
        at = data.find(pattern[:1], at + 1)
    return at if at >= 0 else len(data)
