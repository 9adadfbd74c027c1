"""Read and write snapshot files: versioned JSON, compressed if the name ends in `.gz`."""

import gzip
import io
import zlib
from pathlib import Path

import msgspec

from intertie.base.text_input import decode_text, read_bytes
from intertie.errors import invalid
from intertie.rules.scheduling.snapshot import TwinSnapshot

VERSION = 1
MAX_UNPACKED = 1 << 30
MAX_UNITS = 2_000_000
"""The most nodes and devices. Each takes memory in a simulation, but not in the file."""
_REMEDY = "Create it again with `intertie admin twin snapshot` or `intertie admin twin import`."


class _File(msgspec.Struct):
    snapshot_version: int
    snapshot: msgspec.Raw


def save_snapshot(snapshot: TwinSnapshot, path: Path) -> None:
    """Write a snapshot file. Raise INVALID_FIELD if it cannot be written."""
    data = msgspec.json.encode({"snapshot_version": VERSION, "snapshot": snapshot})
    write_file(path, gzip.compress(data, mtime=0) if path.suffix == ".gz" else data)


def load_snapshot(path: Path) -> TwinSnapshot:
    """Read a snapshot file. Raise INVALID_FIELD if it is truncated, corrupt or too new."""
    try:
        file: _File = msgspec.json.decode(decode_text(read_file(path), str(path)), type=_File)
        if file.snapshot_version > VERSION:
            raise invalid(str(path), "has a newer format", remedy="Upgrade Intertie.")
        return _checked(msgspec.json.decode(file.snapshot, type=TwinSnapshot))
    except (msgspec.DecodeError, RecursionError, ValueError) as exc:
        raise invalid(str(path), f"is not a complete snapshot: {exc}", remedy=_REMEDY) from exc


def staleness_warning(snapshot: TwinSnapshot, now_ms: int, *, allow_stale: bool = False) -> str:
    """Warn about a live snapshot that is over an hour old. Raise INVALID_FIELD after a week."""
    hours = (now_ms - snapshot.captured_ms) / 3_600_000 if snapshot.captured_ms else 0
    age = f"is {hours:.1f} hours old" if hours < 48 else f"is {hours / 24:.0f} days old"
    if hours > 7 * 24 and not allow_stale:
        raise invalid("snapshot", age, remedy="Take a new one, or pass --allow-stale.")
    return f"WARNING: the snapshot {age}. Capacity and load may have changed." if hours > 1 else ""


def read_file(path: Path) -> bytes:
    """Return a file's content, decompressed if it is gzip. Raise INVALID_FIELD on failure."""
    try:
        data = read_bytes(path, MAX_UNPACKED)
        if not data.startswith(b"\x1f\x8b"):
            return data
        with gzip.open(io.BytesIO(data)) as packed:
            packed.seek(MAX_UNPACKED)  # This unpacks without keeping anything.
            if packed.read(1):
                remedy = "Export a shorter period."
                raise invalid(str(path), "is larger than 1 GiB when unpacked", remedy=remedy)
        return gzip.decompress(data)
    except (EOFError, zlib.error, gzip.BadGzipFile) as exc:
        raise invalid(str(path), f"is truncated or corrupt: {exc}") from exc


def write_file(path: Path, data: bytes) -> None:
    """Write a file. Raise INVALID_FIELD on failure."""
    try:
        path.write_bytes(data)
    except OSError as exc:
        raise invalid(str(path), f"cannot be written: {exc.strerror}") from exc


def _checked(snapshot: TwinSnapshot) -> TwinSnapshot:
    regions = {region.name for region in snapshot.regions}
    if snapshot.duration_ms <= 0 or not regions:
        raise ValueError("it needs a region and a positive duration_ms")
    groups = (group for region in snapshot.regions for group in region.nodes)
    if sum(abs(group.count) * (1 + len(group.capability.devices)) for group in groups) > MAX_UNITS:
        raise ValueError(f"it has more than {MAX_UNITS} nodes and devices")
    if not all(
        min(r.start_delay_ms, r.failures_per_hour, r.bandwidth) >= 0 for r in snapshot.regions
    ):
        raise ValueError("a region has a negative start_delay_ms, failures_per_hour or bandwidth")
    for task in snapshot.arrivals:
        if not 0 <= task.spec < len(snapshot.specs) or task.work_ms < 0:
            raise ValueError(f"task {task.name} has an unknown spec or a negative work_ms")
        if (task.is_native or task.is_running) and task.region not in regions:
            raise ValueError(f"task {task.name} is in the unknown region {task.region!r}")
    return snapshot
