"""Helpers for reading the text files in /proc and /sys.

Probes take the file system root as an argument, so that tests can simulate other machines.
"""

import re
from collections.abc import Callable
from pathlib import Path

from edge_agent.fingerprint.model import Absence, Found, NotFound, Probe

ROOT = Path("/")


def attempt[T](source: str, read: Callable[[], T]) -> Probe[T]:
    """Call `read`, and convert file and parse errors to `NotFound`."""
    try:
        return Found(read(), source)
    except FileNotFoundError as error:
        return NotFound(Absence.ABSENT, f"{error.filename} does not exist", source)
    except PermissionError as error:
        return NotFound(Absence.DENIED, f"{error.filename} may not be read", source)
    except (OSError, UnicodeDecodeError, ValueError, LookupError) as error:
        return NotFound(Absence.FAILED, f"{type(error).__name__}: {error}", source)


def text(path: Path) -> str:
    """Return a file's content without surrounding whitespace."""
    return path.read_text().strip()


def id_list(ranges: str) -> tuple[int, ...]:
    """Parse the kernel's list format: `0-3,8` gives (0, 1, 2, 3, 8)."""
    ids: list[int] = []
    for part in filter(None, ranges.strip().split(",")):
        first, _, last = part.partition("-")
        ids.extend(range(int(first), int(last or first) + 1))
    return tuple(ids)


def kib_fields(content: str) -> dict[str, int]:
    """Parse the `Name: 123 kB` lines of meminfo into KiB, ignoring a `Node 0 ` prefix."""
    matches = re.findall(r"^(?:Node \d+ )?([\w()]+):\s+(\d+) kB$", content, flags=re.MULTILINE)
    return {name: int(kib) for name, kib in matches}
