"""The format of a node's connection log: JSON lines in `STATE/connections/log`, `log.1`, ..."""

import enum
from collections.abc import Iterator
from pathlib import Path

import msgspec

DIRECTORY = "connections"
FILE = "log"


class ConnectionGap(enum.StrEnum):
    """Why connections may be missing near a record."""

    AGENT_STARTED = "agent_started"
    OVERLOAD = "overload"
    RUN_LIMIT = "run_limit"
    DAMAGED = "damaged"


class ConnectionRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """A run's contact with a destination. If `gap` is set, the log is incomplete here instead."""

    utc_ms: int
    run: str = ""
    address: str = ""
    protocol: str = ""
    port: int = 0
    gap: ConnectionGap | None = None


def read_connections(state_dir: Path) -> Iterator[ConnectionRecord]:
    """Yield all records, oldest first. Raises OSError."""
    paths = [path for path in (state_dir / DIRECTORY).iterdir() if path.stem == FILE]
    record = ConnectionRecord(0)
    for path in sorted(paths, key=lambda each: -int(each.suffix[1:] or 0)):
        for line in path.read_bytes().splitlines():
            try:
                record = msgspec.json.decode(line, type=ConnectionRecord)
            except msgspec.DecodeError:
                record = ConnectionRecord(record.utc_ms, gap=ConnectionGap.DAMAGED)
            yield record
