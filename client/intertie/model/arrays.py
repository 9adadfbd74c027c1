"""Arrays: their indexes, parameter matrix and member IDs (docs/tasks/pipelines.md).

An array is a task that never runs itself. Each member is an ordinary task. A member has an
*index*, which the user chooses, and a *position*, which counts the members from 0 in index order.

A member's ID follows from the array's ID and the index. A member therefore has a name before it
is created, and creating it again after a restore gives the same task.
"""

import re
from bisect import bisect_right
from collections.abc import Container, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate, pairwise
from math import prod

from intertie.base.values import changed
from intertie.model.spec import Parameter, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import ArrayStatus, Task

MAX_SKIPPED = 1_000
"""Members that can be cancelled before their turn. The array's row lists them."""
MAX_INDEX = 9_999_999
MAX_RANGES = 10_000
_MAX_INDEXES_CHARS = 32 * MAX_RANGES
INDEX_VARIABLE = "INTERTIE_ARRAY_INDEX"

_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_BARE_REFERENCE = re.compile(r"(?<![^=])\$(\w+)\Z")
MEMBER_DIGITS = 6
_ARRAY_SUFFIX = 0xFFFFFF
"""The end of an array's ID. Members count down from it, because lists sort by descending ID."""


class Indexes:
    """The sorted indexes of an array, as ranges that do not overlap."""

    def __init__(self, ranges: Sequence[range]) -> None:
        self._ranges = ranges
        self._offsets = [0, *accumulate(map(len, ranges))]

    def __len__(self) -> int:
        return self._offsets[-1]

    def __getitem__(self, position: int) -> int:
        part = bisect_right(self._offsets, position) - 1
        return self._ranges[part][position - self._offsets[part]]

    def __iter__(self) -> Iterator[int]:
        return (index for part in self._ranges for index in part)

    def __contains__(self, index: int) -> bool:
        position = bisect_right(self, index) - 1
        return position >= 0 and self[position] == index

    def position(self, index: int) -> int:
        """Return the position of an index, which must be in the array."""
        return bisect_right(self, index) - 1


@lru_cache(maxsize=256)
def parse_indexes(text: str) -> Indexes:
    """Parse ranges as in Slurm's `--array`, such as `0-99:2,200`. Ranges include their end.

    Raises:
        ValueError: The text is invalid. The message is for the user.
    """
    if (count := text.count(",") + 1) > MAX_RANGES:
        raise ValueError(f"has {count} ranges; the limit is {MAX_RANGES}")
    if len(text) > _MAX_INDEXES_CHARS:
        raise ValueError(f"is longer than {_MAX_INDEXES_CHARS} characters")
    ranges = []
    for part in text.split(","):
        match = _RANGE.fullmatch(part.strip())
        if match is None:
            raise ValueError(f"{part[:40]!r} is not N, FIRST-LAST or FIRST-LAST:STEP")
        first = int(match[1])
        last = int(match[2] or match[1])
        step = int(match[3] or 1)
        if not (first <= last <= MAX_INDEX and step):
            raise ValueError(f"{part!r} needs FIRST <= LAST <= {MAX_INDEX} and a STEP above 0")
        ranges.append(range(first, last + 1, step))
    ranges.sort(key=lambda part: part.start)
    for lower, upper in pairwise(ranges):
        if upper.start <= lower[-1]:
            raise ValueError(f"the ranges that start at {lower.start} and {upper.start} overlap")
    return Indexes(ranges)


def combinations(matrix: Sequence[Parameter]) -> int:
    """Return the number of combinations of a matrix, or 0 if there is none."""
    return prod(len(parameter.values) for parameter in matrix) if matrix else 0


def is_array(spec: TaskSpec) -> bool:
    """Return whether a spec lists the indexes of members."""
    return bool(spec.array or spec.indexes or spec.matrix)


def indexes_of(spec: TaskSpec) -> Indexes:
    """Return the indexes of a valid spec. They are empty unless it is an array."""
    if spec.indexes:
        return parse_indexes(spec.indexes)
    return Indexes([range(spec.array or combinations(spec.matrix))])


def with_size(spec: TaskSpec) -> TaskSpec:
    """Set `array` to the number of members, so that routing does not need the matrix."""
    if spec.array or not (spec.indexes or spec.matrix):
        return spec
    return changed(spec, array=len(indexes_of(spec)))


def parameters_of(spec: TaskSpec, index: int) -> dict[str, str]:
    """Return a member's matrix values by name. The last parameter changes fastest."""
    values = []
    for parameter in reversed(spec.matrix):
        index, choice = divmod(index, len(parameter.values))
        values.append((parameter.name, parameter.values[choice]))
    return dict(reversed(values))


def with_braces(argument: str, names: Container[str]) -> str:
    """Turn `$NAME` as a whole value into `${NAME}`, which the node expands, for some names."""
    return _BARE_REFERENCE.sub(lambda m: f"${{{m[1]}}}" if m[1] in names else m[0], argument)


def new_array_id(task_id: str) -> str:
    """Turn a new task ID into an array's ID, from which the IDs of its members are derived."""
    return array_id_of(task_id[: -2 * MEMBER_DIGITS] + 2 * task_id[-MEMBER_DIGITS:])


def array_id_of(id_: str) -> str:
    """Return the ID of the array that a member belongs to. For other tasks it names nothing."""
    return f"{id_[:-MEMBER_DIGITS]}{_ARRAY_SUFFIX:x}"


def is_array_id(id_: str) -> bool:
    """Return whether an ID has the form of an array's."""
    return len(id_) > MEMBER_DIGITS and id_ == array_id_of(id_)


def member_id(array_id: str, index: int) -> str:
    """Return the ID of a member. If the array's full name is given, return the member's."""
    return f"{array_id[:-MEMBER_DIGITS]}{_ARRAY_SUFFIX - 1 - index:06x}"


def index_of(id_: str) -> int:
    """Return the index in a member's ID, or -1 for the array's own ID."""
    return _ARRAY_SUFFIX - 1 - int(id_[-MEMBER_DIGITS:], 16)


def new_member(array: Task, index: int) -> Task:
    """Return a member that has not been created yet. It is final if the array has ended."""
    member = changed(
        array,
        id=member_id(array.id, index),
        group=array.id,
        index=index,
        members=None,
        shared_with=(),
        update=None,
        wait=None,
        exit_code=None,
        version=0,
    )
    if array.is_final:
        message = f"not started: {array.message}"
        return changed(member, message=message, failed_upstream=array.failed_upstream)
    return changed(member, state=TaskState.PENDING, message="", failure_class=None)


def uncreated_member(array: Task, id_: str) -> Task | None:
    """Return `new_member` if the ID belongs to a member of `array` that was not created yet."""
    status, index = array.members, index_of(id_)
    if status is None or array.spec is None:
        return None
    indexes = indexes_of(array.spec)
    if index not in indexes or indexes.position(index) < status.created or index in status.skipped:
        return None
    return new_member(array, index)


def format_summary(status: ArrayStatus, state: TaskState) -> str:
    """Format the counts of an array in a state, such as `100 members: 97 succeeded, 3 failed`."""
    # `running` includes the cancelled members that a region has yet to remove from its queue.
    active = "cancelling" if state is TaskState.CANCELLING else "running"
    counts = {
        "succeeded": status.succeeded,
        "failed": status.failed,
        "cancelled": status.cancelled - status.unneeded,
        "not needed": status.unneeded,
        "held": status.held,
        active: status.running,
        "pending": status.pending,
    }
    counts["not started"] = status.size - sum(counts.values())
    parts = ", ".join(f"{count} {name}" for name, count in counts.items() if count)
    total = f"{status.size} {'run' if status.schedule else 'member'}{'s' * (status.size != 1)}"
    return f"{total}: {parts}" if parts else total
