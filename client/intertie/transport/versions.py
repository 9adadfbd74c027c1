"""The software version, and protocol version negotiation.

Each side sends its supported range in its hello message, and the session uses the highest common
version.
"""

import re
from functools import cache

from intertie.errors import IntertieError, Reason, error

PROTOCOL_MIN = 4
PROTOCOL_MAX = 4


@cache
def software() -> str:
    """Return the installed package's version, or `0` if it is not installed."""
    from importlib import metadata  # It is slow to import, and most commands do not need it.

    try:
        return metadata.version("intertie")
    except metadata.PackageNotFoundError:
        return "0"


def are_compatible(version: str, other: str) -> bool:
    """Return False if two versions are more than one minor release apart, which is unsupported."""
    releases = [re.match(r"(\d{1,9})\.(\d{1,9})", text) for text in (version, other)]
    first, second = releases
    if first is None or second is None:
        return True  # A development build. The protocol negotiation still applies.
    if first[1] == second[1]:
        return abs(int(first[2]) - int(second[2])) <= 1
    older, newer = sorted((int(found[1]), int(found[2])) for found in (first, second))
    return newer == (older[0] + 1, 0)


def negotiate(peer: str, lowest: int, highest: int) -> int:
    """Return the highest protocol version that both this process and `peer` support.

    Raises:
        IntertieError: VERSION_UNSUPPORTED.
    """
    version = min(highest, PROTOCOL_MAX)
    if version < max(lowest, PROTOCOL_MIN):
        raise version_error(peer, lowest, highest)
    return version


def version_error(peer: str, lowest: int, highest: int) -> IntertieError:
    """Return VERSION_UNSUPPORTED for a peer that supports only this range of protocol versions."""
    age = "old" if highest < PROTOCOL_MIN else "new"
    return error(
        Reason.VERSION_UNSUPPORTED,
        f"{peer} is too {age} for Intertie {software()}: it supports protocol {lowest} to "
        f"{highest}, not {PROTOCOL_MIN} to {PROTOCOL_MAX}.",
        remedy="Install the same release on both sides (docs/operate/upgrade.md).",
        metadata={"local": f"{PROTOCOL_MIN}-{PROTOCOL_MAX}", "peer": f"{lowest}-{highest}"},
    )


def release_number(version: str) -> tuple[int, ...]:
    """Return the numbers with which a version such as `0.8.0-1a2b3c4d` starts, to compare them."""
    found = re.match(r"\d+(\.\d+)*", version)
    return tuple(map(int, found[0].split("."))) if found else ()
