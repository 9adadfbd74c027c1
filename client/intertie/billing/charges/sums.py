"""Queries that let the database sum hourly charges, so that no process reads them one by one."""

from collections.abc import Collection, Sequence
from typing import Literal

from intertie.base.values import Value
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.model.arrays import MEMBER_DIGITS, is_array_id

Detail = Literal["task", "hour_ms", "model", "reason", "labels"]
"""A field of `Charge` that a sum keeps only if the query asks for it."""

_BLANKS = {"task": "''", "hour_ms": "0", "model": "''", "reason": "''", "labels": "'{}'"}
_SUMS = {
    "quantity": "exact_sum(quantity)",
    "pricing_nanos": "exact_sum(pricing_nanos)",
    "records": "CAST(sum(records) AS BIGINT)",
    "first_seq": "coalesce(min(CASE WHEN records > 0 THEN first_seq END), -1)",
    "last_seq": "max(last_seq)",
}
_AFTER_ALL_TASKS = "~"


class SumQuery(Value, frozen=True, kw_only=True):
    """Which charges to sum. Sums are always split by period, part, payer and `Charge.line`.

    An empty field matches all.

    Attributes:
        by: Splits the sums further.
        array: The ID of an array, which selects its members.
        tasks: Selects tasks by their own IDs.
        start_ms: Selects the hours in [start_ms, end_ms).
        apart: IDs of tasks or arrays whose charges are not summed with any others. The `task` of
            each sum is then one of the tasks in it.
    """

    period: str = ""
    payer: str = ""
    kinds: Collection[ChargeKind] = BILLED
    by: Collection[Detail] = ()
    array: str = ""
    tasks: Sequence[str] = ()
    start_ms: int = 0
    end_ms: int = 0
    apart: Sequence[str] = ()


def task_range(array: str) -> tuple[str, str]:
    """Return the half-open range of the IDs of an array's members, or for "" that of all tasks."""
    prefix = array[:-MEMBER_DIGITS]
    return prefix, prefix + _AFTER_ALL_TASKS


class _Parameters:
    def __init__(self) -> None:
        self.values: list[object] = []

    def add(self, value: object) -> str:
        self.values.append(value)
        return f"${len(self.values)}"

    def task_is_in(self, start: str, end: str) -> str:
        return f"task >= {self.add(start)} AND task < {self.add(end)}"

    def select_tasks(self, query: SumQuery, start: str, end: str) -> str:
        """Return the conditions that the primary key answers."""
        tests = [f"period = {self.add(query.period)}", f"payer = {self.add(query.payer)}"]
        if query.tasks:
            # With a range beside the list, a database might scan the range.
            listed = (self.add(task) for task in query.tasks if start <= task < end)
            tests.append(f"task IN ({', '.join(listed) or 'NULL'})")
        else:
            tests.append(self.task_is_in(start, end))
        return " AND ".join(tests)


def page_end_sql(query: SumQuery, start: str, end: str, rows: int) -> tuple[str, list[object]]:
    """Return a query for the task of the row that follows the first `rows` in a range of tasks."""
    parameters = _Parameters()
    where = parameters.select_tasks(query, start, end)
    sql = f"SELECT task FROM charges WHERE {where} ORDER BY task LIMIT 1 OFFSET {rows}"  # noqa: S608 - constants
    return sql, parameters.values


def sums_sql(query: SumQuery, start: str, end: str) -> tuple[str, list[object]]:
    """Return a query for the sums of one period, payer and range of tasks, as rows of `charges`."""
    parameters = _Parameters()
    tests = [parameters.select_tasks(query, start, end)]
    tests.append(f"kind IN ({', '.join(repr(kind.value) for kind in query.kinds)})")
    if query.start_ms:
        tests.append(f"hour_ms >= {parameters.add(query.start_ms)}")
    if query.end_ms:
        tests.append(f"hour_ms < {parameters.add(query.end_ms)}")
    computed = _SUMS | {name: blank for name, blank in _BLANKS.items() if name not in query.by}
    keys = [name for name in Charge.__struct_fields__ if name not in computed]
    if query.apart and "task" not in query.by:
        computed["task"] = "min(task)"
        keys.append(_position_in(query.apart, parameters))
    columns = ", ".join(computed.get(name, name) for name in Charge.__struct_fields__)
    sql = f"SELECT {columns} FROM charges WHERE {' AND '.join(tests)} GROUP BY {', '.join(keys)}"  # noqa: S608 - constants
    return sql + (" ORDER BY task" if "task" in query.by else ""), parameters.values


def _position_in(ids: Sequence[str], parameters: _Parameters) -> str:
    """Return an expression that numbers the tasks in `ids`, and then the members of its arrays."""
    tests = [f"task = {parameters.add(id_)}" for id_ in ids]
    tests += [parameters.task_is_in(*task_range(id_)) for id_ in ids if is_array_id(id_)]
    cases = " ".join(f"WHEN {test} THEN {number}" for number, test in enumerate(tests))
    return f"CASE {cases} END"
