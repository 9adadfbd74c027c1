"""Checks the guarantees of docs/internals/guarantees.md against the final tasks, logs and bills."""

import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from intertie.billing.metering.errors import ErrorCode
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.support.chaos.billing import Logs, check_statement, check_usage
from tests.support.process_log import overlaps, read_lifetimes

DONE = frozenset({TaskState.SUCCEEDED, TaskState.CANCELLED})


async def check_guarantees(
    ended: Sequence[Task],
    process_log: Path,
    biller: Client,
    directory: Path,
    trust_domain: str,
    *,
    wrong_clocks: bool = False,
) -> str:
    """Check that no task was lost or ran twice, and that usage was metered and billed once.

    Args:
        ended: The final state of all acknowledged tasks. None of them may fail by itself.
        process_log: The process log (see `tests.support.process_log`).
        biller: A client with a billing identity.
        directory: Destination for the pulled logs.
        trust_domain: The federation's trust domain.
        wrong_clocks: Whether clocks were skewed, so that clock anomalies in the logs are expected.

    Returns:
        A one-line summary of what was checked.
    """
    unexpected = [(task.id, task.state, task.message) for task in ended if task.state not in DONE]
    assert unexpected == [], unexpected
    lifetimes, duplicates = read_lifetimes(process_log)
    assert duplicates == [], duplicates
    assert overlaps(lifetimes) == []
    runs = {
        (task.id, str(run.token.epoch)): run
        for task in ended
        for run in task.runs
        if run.outcome is not Outcome.REJECTED
    }
    regions = sorted({run.region for run in runs.values()})
    origins = [f"{trust_domain}/region/{region}/metering" for region in regions]
    logs = Logs(biller, directory, origins)
    records = await logs.until_ended(set(runs))
    await logs.verify(frozenset({ErrorCode.CLOCK_ANOMALY} if wrong_clocks else ()))
    check_usage(records, runs, wrong_clocks=wrong_clocks)
    statement = json.loads((await biller.metering.statement(ended[0].project)).statement)
    check_statement(statement, await logs.pull())
    credited = sum(line["kind"] == "credit" for line in statement["lines"])
    states = ", ".join(f"{n} {state}" for state, n in Counter(t.state.value for t in ended).items())
    return (
        f"{states}; {len(runs)} runs, {len(lifetimes)} processes, {len(records)} records in"
        f" {len(origins)} log(s), {credited} credit lines"
    )
