"""Converts commit logs and process logs into simulator history entries.

Each file `STORE@PROCESS-PID` belongs to one incarnation of a process. A commit that was attempted
but never confirmed counts as durable if the next owner of its shards found its events.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.model.token import Token
from intertie.twin.engine.history import Committed, Entry, ProcessEvent
from intertie.values import changed
from tests.support.commit_log.commits import DID, TOOK, TRIES, Line, read_lines
from tests.support.process_log import Life

Decode = Callable[[bytes], object]


@dataclass(frozen=True, slots=True)
class Bodies:
    """Decoders for a store's rows, by kind, and for its events. Other rows stay as bytes."""

    rows: Mapping[str, Decode]
    event: Decode


@dataclass(frozen=True, slots=True)
class _Taken:
    """An acquisition of a shard: the time, the new epoch and the last sequence number."""

    at_ns: int
    epoch: int
    last: int


def read_commits(directory: Path, bodies: Callable[[str], Bodies]) -> list[tuple[int, Committed]]:
    """Return all durable commits with their boot clock time in ns, in time order."""
    files: defaultdict[str, list[Path]] = defaultdict(list)
    for path in directory.glob("*@*"):
        files[path.name.partition("@")[0]].append(path)
    found = [
        (at_ns, Committed(at_ns // 1_000_000, store, *_decoded(line, bodies(store))))
        for store, paths in files.items()
        for at_ns, line in _held([list(read_lines(path)) for path in paths])
    ]
    return sorted(found, key=lambda each: each[0])


def _held(lives: Sequence[Sequence[Line]]) -> Iterator[tuple[int, Line]]:
    """Yield the durable commits of one store, each with its time."""
    taken: defaultdict[int, list[_Taken]] = defaultdict(list)
    for line in (line for life in lives for line in life if line.word == TOOK):
        for shard, epoch, last in line.heads:
            taken[shard].append(_Taken(line.at_ns, epoch, last))
    for takings in taken.values():
        takings.sort(key=lambda each: each.epoch)
    for life in lives:
        done = {line.number: line.at_ns for line in life if line.word == DID}
        for line in life:
            if line.word != TRIES:
                continue
            next_ones = [_next(taken[shard], epoch) for shard, epoch, _ in line.heads]
            # The commit preceded the next acquisition, even if its process was paused until later.
            latest_ns = min((each.at_ns - 1 for each in next_ones if each), default=None)
            at_ns = done.get(line.number)
            if at_ns is None and line.events and _is_found(line, next_ones):
                at_ns = latest_ns
            if at_ns is not None:
                yield at_ns if latest_ns is None else min(at_ns, latest_ns), line


def _next(takings: Sequence[_Taken], epoch: int) -> _Taken | None:
    return next((each for each in takings if each.epoch > epoch), None)


def _is_found(line: Line, next_ones: Sequence[_Taken | None]) -> bool:
    pairs = zip(line.heads, next_ones, strict=True)
    return all(each is not None and each.last >= last for (_, _, last), each in pairs)


def _decoded(
    line: Line, bodies: Bodies
) -> tuple[Sequence[tuple[str, str, object]], Sequence[object]]:
    rows = [
        (kind, key, bodies.rows[kind](body) if body is not None and kind in bodies.rows else body)
        for kind, key, body in line.rows
    ]
    return rows, [bodies.event(event) for event in line.events]


def lived(
    life: Life, region_of: Mapping[str, str], cpu: int, memory: int
) -> tuple[ProcessEvent, ProcessEvent]:
    """Return the start and end events of a process.

    Args:
        life: The lifetime from the process log.
        region_of: The region of each node.
        cpu: Allocated CPU in millicores.
        memory: Allocated memory in bytes.
    """
    run = Path(life.directory).parent  # STATE/runs/ID-TOKEN/work
    node, id_ = run.parents[1].name, life.task.rpartition("/")[2]
    token = Token.parse(run.name.removeprefix(f"{id_}-"))

    def entry(at_s: float, what: str) -> ProcessEvent:
        return ProcessEvent(
            at_ms=round(at_s * 1_000),
            kind=what,
            region=region_of[node],
            node=node,
            task=life.task,
            token=token,
            cpu=cpu,
            memory=memory,
        )

    return entry(life.began_s, "start"), entry(life.seen_s, "end")


def in_order(entries: Sequence[tuple[int, Entry]]) -> list[Entry]:
    """Sort (time in ns, entry) pairs, and make the entries' times relative to the first one."""
    ordered = sorted(entries, key=lambda each: each[0])
    began_ms = ordered[0][0] // 1_000_000 if ordered else 0
    return [changed(entry, at_ms=entry.at_ms - began_ms) for _, entry in ordered]
