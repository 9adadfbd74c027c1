"""Compare a program's newest save with its earlier ones (docs/reference/checkpoints.md).

A program either numbers its saves, or writes the same files again. In both cases the earlier saves
show which files belong together, so a pause between two of them does not look like the end.
"""

import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import reduce
from operator import and_

from edge_agent.domain.file_history import Content, ObservedFile
from intertie.model.texts import with_parents

_NUMBER = re.compile(r"\d+")
_INTEGER = re.compile(r"(?<!\d)(?<!\d\.)\d+(?!\.?\d)")
"""Not a part of a metric, as in `weights.03-0.49.h5`."""
_RANDOM = re.compile(r"[0-9a-f]{16}")
_NAMED_STEP = re.compile(
    r"(?:checkpoint|ckpt|step|epoch|iter)[-_=]?(\d+)|(?<!\d)(\d+)[-_]steps|^(\d+)(?:\.tmp)?/"
)
_SHARD = re.compile(r"\d-of-\d")
_OPTIONAL = re.compile(r"best", re.IGNORECASE)
"""Such a file follows every save for as long as the model improves, but is no part of it."""
_CLEAR_RATIO = 10
_CLEAR_GROWTH = 1.1
_MAX_COMPARED = 16
"""Keeps the work linear in the number of files."""


def name_pattern(path: str) -> str:
    """Return a path without its numbers, which the same file has in every numbered save."""
    return _NUMBER.sub("#", path)


@dataclass(frozen=True, slots=True)
class NumberedSave:
    """The newest save of a directory, such as `checkpoint-500/*` or `model_7.pt` and `optim_7.pt`.

    Attributes:
        is_named: Whether its name says that the number is a step. Otherwise it may be a result.
        lacks_files: Whether all earlier saves have a file that it does not have.
        is_continuous: Whether it began as soon as the one before ended, as shards of results do.
        usual_sizes: The least size in bytes that the earlier saves suggest for each `name_pattern`.
        previous_ms: When the save before it was written.
        earlier: The files of the earlier saves.
    """

    files: Sequence[ObservedFile]
    is_named: bool
    lacks_files: bool
    is_continuous: bool
    usual_sizes: dict[str, int]
    previous_ms: float
    earlier: Sequence[ObservedFile]

    @property
    def started_ms(self) -> float:
        """When its first file was begun."""
        return _started_ms(self.files)

    @property
    def written_ms(self) -> float:
        """When its last file changed."""
        return _written_ms(self.files)


def numbered_saves(files: Sequence[ObservedFile], at_ms: float) -> Iterator[NumberedSave]:
    """Yield the newest save of each directory, if this run wrote it and it has earlier ones."""
    names = Counter(posixpath.basename(file.path) for file in files)
    series = defaultdict[tuple[str, bool], dict[str, list[ObservedFile]]](dict)
    # A numbered directory in which the program keeps saving is a trial of a sweep, not one save.
    trials = with_parents(file.path for file in files if file.versions > 2)
    for file in files:
        path = file.path + "/" * file.entry.directory
        if file.versions == 1 and (step := _find_step(path, names)):
            slash = path.find("/", step.start())
            if slash > 0 and path[:slash] in trials:
                continue
            key = posixpath.dirname(path[: step.start()]), step.re is _NAMED_STEP
            series[key].setdefault(step[step.lastindex or 0], []).append(file)
    for (_, is_named), steps in series.items():
        # A step that shares no name with another one, such as a temporary file, shows nothing.
        counts = Counter(pattern for step in steps.values() for pattern in _patterns(step))
        related = [
            number
            for number, step in steps.items()
            if step[0].entry.directory or any(counts[name] > 1 for name in _patterns(step))
        ]
        if not related:
            continue
        related.sort(key=lambda number: (_written_ms(steps[number]), int(number)))
        *others, newest = (steps[number] for number in related)
        present = _patterns(newest)
        is_empty = all(file.entry.directory for file in newest)
        closed = [step for step in others if all(file.closed_ms < at_ms for file in step)]
        earlier = [step for step in closed if is_empty or _patterns(step) & present]
        if not earlier or _written_ms(newest) < 0:
            continue
        is_continuous = _is_continuous(earlier[-1], _started_ms(newest))
        is_text = all(file.content is Content.LINES for file in earlier[-1])
        yield NumberedSave(
            files=newest,
            is_named=is_named and not (is_continuous and is_text),
            lacks_files=bool(reduce(and_, map(_patterns, earlier)) - present),
            is_continuous=is_continuous,
            usual_sizes=_usual_sizes(earlier),
            previous_ms=_written_ms(earlier[-1]),
            earlier=[file for step in earlier for file in step],
        )


def _usual_sizes(saves: Iterable[Sequence[ObservedFile]]) -> dict[str, int]:
    """A file that keeps growing, such as an ensemble or a replay buffer, has its latest size."""
    history = defaultdict[str, list[int]](list)
    for save in saves:
        by_size = sorted(save, key=lambda file: -file.entry.size)
        smallest = {name_pattern(file.path): file.entry.size for file in by_size}
        for pattern, size in smallest.items():
            history[pattern].append(size)
    usual = {}
    for pattern, sizes in history.items():
        keeps_growing = sizes == sorted(sizes) and sizes[-1] > _CLEAR_GROWTH * sizes[0]
        usual[pattern] = sizes[-1] if keeps_growing else min(sizes)
    return usual


def _find_step(path: str, names: Counter[str]) -> re.Match[str] | None:
    """A number in a file's name counts shards, not steps, if other directories repeat the name."""
    if named := list(_NAMED_STEP.finditer(path)):
        return named[-1]
    directory, name = posixpath.split(path)
    numbers = []
    if names[name] == 1 and not _SHARD.search(name) and not _RANDOM.search(name):
        stem, suffix = posixpath.splitext(path)  # `.h5` has no step, but `.500` is one.
        numbers = list(_INTEGER.finditer(path if suffix[1:].isdigit() else stem, len(directory)))
    if not numbers and not _RANDOM.search(posixpath.basename(directory)):
        numbers = list(_NUMBER.finditer(directory, directory.rfind("/") + 1))
    return numbers[-1] if numbers else None


def _patterns(files: Iterable[ObservedFile]) -> Counter[str]:
    names = ((posixpath.basename(file.path), file) for file in files if file.entry.is_file)
    return Counter(
        name_pattern(file.path)
        for name, file in names
        if not (_RANDOM.search(name) or _OPTIONAL.search(name))
    )


def _written_ms(files: Iterable[ObservedFile]) -> float:
    return max(file.written_ms for file in files)


def _started_ms(files: Iterable[ObservedFile]) -> float:
    return min(file.opened_ms or file.written_ms for file in files)


def _is_continuous(previous: Sequence[ObservedFile], next_ms: float) -> bool:
    was_seen_complete = all(max(file.seen_ms, file.closed_ms) < next_ms for file in previous)
    duration_ms = _written_ms(previous) - _started_ms(previous)
    pause_ms = next_ms - _written_ms(previous)
    return not was_seen_complete and duration_ms > _CLEAR_RATIO * pause_ms


def is_next_part(
    file: ObservedFile, previous_ms: float, first_part: ObservedFile, first_part_previous_ms: float
) -> bool:
    """Return whether a file is saved as often as `first_part`, right after it, and is now due.

    The instants are those of the save before. A `.ckpt` file of Lightning has the whole state.
    """
    small, large = sorted((file.entry.size, first_part.entry.size))
    if (
        _OPTIONAL.search(file.path)
        or first_part.path.endswith(".ckpt")
        or large > _CLEAR_RATIO * small
    ):
        return False
    period_ms = first_part.written_ms - first_part_previous_ms
    usual_ms = file.written_ms - first_part_previous_ms
    is_as_frequent = abs(file.written_ms - previous_ms - period_ms) < period_ms / 4
    return is_as_frequent and 0 < _CLEAR_RATIO * usual_ms < period_ms


def latest_writes(writes: Iterable[tuple[float, int]]) -> list[tuple[float, int]]:
    """Of writes as (instant, bytes), return the largest of those that no larger one followed."""
    latest: list[tuple[float, int]] = []
    for at_ms, size in sorted(writes, reverse=True):
        if not latest or size > latest[-1][1]:
            latest.append((at_ms, size))
    return latest[-_MAX_COMPARED:]


def half_overwritten(
    written: Sequence[ObservedFile], files: Sequence[ObservedFile]
) -> tuple[list[ObservedFile], float]:
    """Find a save in place of which only the first files are new.

    Args:
        written: All complete files.
        files: Those that can be a part of such a save.

    Returns:
        A new file and those that usually follow it, and the milliseconds that they usually take.
        No files if no such save is in progress.
    """
    by_write = {(f.written_ms, f.entry.size): f for f in written}
    for write in latest_writes(by_write):
        first_part = by_write[write]
        if first_part.versions > 1 and (
            behind := [f for f in files if _should_follow(f, first_part)]
        ):
            return [first_part, *behind], _written_ms(behind) - first_part.earlier_ms[-1]
    return [], 0


def _should_follow(file: ObservedFile, first_part: ObservedFile) -> bool:
    """Whether a file follows each version of `first_part`, but not yet its newest."""
    previous_ms = first_part.earlier_ms[-1]
    usual_ms = file.written_ms - previous_ms
    behind_ms = first_part.written_ms - file.written_ms
    # Scans can miss versions, or count one twice.
    is_as_frequent = abs(file.versions - first_part.versions) <= 1 + first_part.versions // 4
    if usual_ms < 0 or behind_ms <= 0 or not is_as_frequent or not file.entry.is_file:
        return False
    if _OPTIONAL.search(file.path) and not _OPTIONAL.search(first_part.path):
        return False
    if file.versions == 1 and not file.path.startswith(posixpath.dirname(first_part.path)):
        return False
    # The pause between two saves is the clearly longer one. Otherwise the first save has the order.
    spans_restore = previous_ms < 0 < file.written_ms
    if not spans_restore and max(usual_ms, behind_ms) > _CLEAR_RATIO * min(usual_ms, behind_ms):
        return behind_ms > usual_ms
    return file.first_ms > first_part.first_ms
