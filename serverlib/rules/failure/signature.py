"""Failure signatures: the class, the exit status and a digest of the normalized error output.

Failures with the same signature are treated as having the same cause. Only a digest of the output
leaves the node, because a task may print data that residency rules protect.
"""

import hashlib
import re

from intertie.model.states import FailureClass

LAST_LINES = 5
TAIL_BYTES = 4_096
"""Number of bytes read from the end of a log."""
_DIGITS = 12
_VOLATILE = re.compile(
    r"""
    0x[0-9a-f]+                                # addresses
    | \b(?=[0-9a-f-]{0,64}[0-9])[0-9a-f]{8,}\b # digests and ids
    | [0-9]+                                   # pids, times, sizes, line numbers
    | (?:/[^\s:'",]+)+                         # paths differ between nodes and runs
    """,
    re.VERBOSE | re.IGNORECASE,
)


def normalize(text: str) -> str:
    """Return the last lines of a text, with the parts that vary between runs masked."""
    lines = [" ".join(line.split()) for line in text.splitlines()]
    last_lines = [line for line in lines if line][-LAST_LINES:]
    return "\n".join(_VOLATILE.sub("#", line) for line in last_lines).lower()


def digest_of_tail(tail: bytes) -> str:
    """Return the digest of the normalized end of a log, or "" if the log is blank."""
    text = normalize(tail[-TAIL_BYTES:].decode("utf-8", "replace"))
    return _digest(text) if text else ""


def signature(
    failure: FailureClass | None, exit_code: int | None, signal: int, message: str, tail: str
) -> str:
    """Return the signature of a failure.

    Args:
        failure: The failure class, or None for a lost run.
        exit_code: Exit code of the main process, if it exited on its own.
        signal: The signal that terminated it, or 0.
        message: Human-readable failure message.
        tail: Result of `digest_of_tail`.
    """
    status = ""
    if signal:
        status = f"signal {signal}"
    elif exit_code is not None:
        status = f"exit {exit_code}"
    text_digest = _digest(f"{normalize(message)}\n{tail}")
    return " ".join(part for part in (failure or "LOST", status, text_digest) if part)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_DIGITS]
