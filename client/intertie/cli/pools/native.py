"""`intertie pool submit-native`: submit a task directly to the operator's region.

There is no `--follow`, because the regional API does not serve logs.
"""

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass

import typer

from intertie.cli.clients import open_pool, run
from intertie.cli.options import (
    Format,
    Output,
    PropagateExitCode,
    Quiet,
    Wait,
    WaitTimeout,
    reject_options,
)
from intertie.cli.pools.views import RUNS
from intertie.cli.printing import print_lines, print_notice
from intertie.cli.tasks.request_ids import RequestId, new_request_id, retry_hint
from intertie.cli.tasks.specs import Changes, TaskFile, read_task
from intertie.cli.tasks.staging_progress import StagingDisplay
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.errors import Exit
from intertie.formats.run_status import format_status
from intertie.model.states import Outcome
from intertie.sdk.resources import PoolRun

_CODES: Mapping[Outcome, int] = {
    Outcome.SUCCEEDED: Exit.OK,
    Outcome.CANCELLED: Exit.TASK_CANCELLED,
    Outcome.EVICTED: Exit.TASK_CANCELLED,
    Outcome.TIMED_OUT: Exit.TASK_TIMED_OUT,
}
"""All other outcomes are failures."""


@dataclass(slots=True)
class _RunStatePrinter:
    """Prints each state change of a run to stderr, once."""

    quiet: bool
    staging: StagingDisplay
    last_state: tuple[object, ...] = ()

    def __call__(self, run: PoolRun) -> None:
        if self.quiet:
            return
        self.staging.update(run.task, run.task.rpartition("/")[2], run.progress)
        state_key = (run.state, run.token, run.node, run.conditions)
        if state_key == self.last_state:
            return
        self.last_state = state_key
        ended = run.outcome.value if run.outcome is not None else run.state.value
        where = f" on {run.node}" if run.node and run.outcome is None else ""
        reason = run.message or format_status(run.conditions, None)
        why = f" ({reason})" if reason else ""
        print_notice(f"{run.task.rpartition('/')[2]}: {ended}{where}{why}")


def exit_code(ended: PoolRun, *, propagate: bool) -> int:
    """Return the exit code for an ended run. With `propagate`, use the program's exit code."""
    if propagate and ended.exit_code:
        return ended.exit_code
    if ended.outcome is None:
        return Exit.OK
    return _CODES.get(ended.outcome, Exit.TASK_FAILED)


def submit_native(
    ctx: typer.Context,
    file: TaskFile,
    changes: Changes = None,
    wait: Wait = False,
    timeout: WaitTimeout = None,
    propagate: PropagateExitCode = False,
    quiet: Quiet = False,
    request_id: RequestId = None,
    output: Output = Format.TABLE,
) -> None:
    """Submit a task directly to your region, without a bill. The federation sees only its usage.

    Files are uploaded only to the region. With --wait, the exit code is 0 (succeeded), 10 (failed),
    11 (cancelled or evicted) or 13 (timed out). Ctrl-C leaves the task running.

    Example: intertie pool submit-native task.yaml --wait
    """
    if not wait:
        reject_options(ctx, "--timeout", "--propagate-exit-code", why="without --wait")
    if quiet and output is not Format.NAME:
        reject_options(ctx, "--output", why="with --quiet")
    task_file = read_task(file, changes)
    request_id = request_id or new_request_id()
    names: list[str] = []

    async def call() -> PoolRun:
        async with open_pool(ctx) as client:
            with retry_hint(request_id), ExitStack() as stack:
                on_progress = stack.enter_context(transfer_progress("uploading"))
                created = await client.create_native_task(
                    task_file.spec,
                    base=task_file.base,
                    request_id=str(request_id),
                    on_progress=on_progress,
                )
            names.append(created.task)
            if not wait:
                return created
            if not quiet:
                print_notice(f"submitted {created.task}")
            with StagingDisplay() as staging:
                printer = _RunStatePrinter(quiet, staging)
                return await client.wait_run(created.task, timeout_s=timeout, on_run=printer)

    last = run(call(), lambda: _interrupted_message(names))
    if quiet:
        print_lines([last.task])
    else:
        RUNS.print_one(last, output)
    raise typer.Exit(exit_code(last, propagate=propagate) if wait else Exit.OK)


def _interrupted_message(names: list[str]) -> str:
    if not names:
        return "interrupted"
    task = names[0].rpartition("/")[2]
    evict = f"intertie pool run evict {task} --reason REASON"
    return f"interrupted; the task continues. To stop it: {evict}"


def register_commands(pool: typer.Typer) -> None:
    """Register the command in the `pool` group."""
    pool.command("submit-native")(submit_native)
