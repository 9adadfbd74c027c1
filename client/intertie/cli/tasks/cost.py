"""What tasks have cost, for `task show` and the end of `--follow`."""

import asyncio
import json
from collections.abc import Mapping, Sequence

from intertie.base.values import Value, field
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError
from intertie.formats.text import format_money
from intertie.model.task import Task
from intertie.sdk.client import Client

_TIMEOUT_S = 10
_RETRY_DELAYS_S = (0.1, 0.2, 0.4, 0.8, 1.5)


class TaskCost(Value, frozen=True, kw_only=True):
    """The charges of all runs, after credits and before prepaid packages.

    Attributes:
        amounts: The exact amount in each currency.
        complete: Whether the tasks have ended, and the regions have reported their runs.
        error: Why the charges could not be read.
    """

    amounts: Mapping[str, str] = field(default_factory=dict)
    complete: bool = False
    error: str = ""

    def __str__(self) -> str:
        if self.error:
            return f"unknown ({self.error})"
        parts = [format_money(amount, currency) for currency, amount in self.amounts.items()]
        text = " + ".join(parts) or "nothing"
        return text if self.complete else f"{text} so far"


async def read_cost(client: Client, tasks: Sequence[Task]) -> TaskCost:
    """Return the total of tasks or arrays of one project. A failure is part of the result."""
    from intertie.sdk.projects import ProjectClient  # slow to import

    connection = client.connection
    project = tasks[0].project
    payer = ""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            if not connection.is_in_run and connection.identity.current.identity.project is None:
                payer = (await ProjectClient(connection).get(project)).payer or project
            signed = await client.metering.statement(payer, groups=[task.id for task in tasks])
    except IntertieError as exc:
        return TaskCost(error=exc.message)
    except TimeoutError:
        return TaskCost(error="billing did not answer in time")
    statement = json.loads(signed.statement)
    reported_ranks = sum(each["ranks"] for each in statement["times"])
    is_reported = reported_ranks >= sum(map(_min_ranks, tasks))
    return TaskCost(
        amounts={each["amount"]["currency"]: each["exact"] for each in statement["totals"]},
        complete=is_reported and all(task.is_final for task in tasks),
    )


def _min_ranks(task: Task) -> int:
    """Return how many end records a task has at least. Each follows the usage of its rank."""
    if task.members is None:
        return task.started_ranks
    return max(task.members.started_ranks, task.members.succeeded)


async def print_cost(client: Client, tasks: Sequence[Task]) -> None:
    """Print the total to stderr. The last usage arrives just after a task ends, so wait for it."""
    cost = await read_cost(client, tasks)
    for delay_s in _RETRY_DELAYS_S:
        if cost.complete or cost.error or not all(task.is_final for task in tasks):
            break
        await asyncio.sleep(delay_s)
        cost = await read_cost(client, tasks)
    print_notice(f"cost: {cost}")
