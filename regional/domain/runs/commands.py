"""From a placed run to the order that its node gets: everything the agent needs and nothing
more.
"""

from collections.abc import Callable

from intertie.model.agent_session import StartRun, StopRun
from intertie.model.inputs import items_of, path_of, staged_files, variable_of
from intertie.model.spec import CheckpointSpec, RunSpec
from intertie.model.states import Outcome
from intertie.model.validate.defaults import CHECKPOINT_INTERVAL_MS, CHECKPOINT_SETTLE_MS
from intertie.values import changed
from regional.domain.runs.run import RegionRun

MAX_NOTICE_MS = 600_000
"""Longest notice that a task gets by what it says of its checkpoints."""
ZonePaths = Callable[[tuple[str, ...]], tuple[str, ...]]


def start_command(run: RegionRun, lease_ms: int, paths: ZonePaths) -> StartRun:
    """The StartRun of the present placement. `lease_ms` counts for `move` runs only; `paths` turns
    zones into what an agent can compare with its site.
    """
    assert run.node, "only a placed run is started"
    assert run.token.sub > 0, "a placement has a token of its own"
    assert run.is_move or not lease_ms, "only `move` runs live on a lease"
    spec = run.spec
    checkpoint = spec.checkpoint or CheckpointSpec()
    interval_ms = checkpoint.interval or CHECKPOINT_INTERVAL_MS
    return StartRun(
        task=run.task,
        run=run.token.epoch.n,
        token=run.token,
        index=run.index,
        rank=run.rank,
        nodes=run.resources.nodes,
        execution=execution_spec(run),
        outputs=tuple(output.path for output in spec.outputs),
        cpu=run.resources.cpu,
        memory=run.resources.memory,
        disk=run.resources.disk,
        devices=run.devices,
        is_move=run.is_move,
        lease_ms=lease_ms,
        checkpoint_interval_ms=interval_ms,
        checkpoint_settle_ms=checkpoint.settle or min(CHECKPOINT_SETTLE_MS, interval_ms // 2),
        checkpoint=run.checkpoint,
        within=paths(spec.residency.within),
        not_within=paths(spec.residency.not_within),
        master=run.master,
        started_ms=run.started_ms,
    )


def execution_spec(run: RegionRun) -> RunSpec:
    """Resolve the task's `run` section for this placement. Other fields pass through unchanged."""
    section = run.spec.run
    variant = section.variants[run.variant] if 0 <= run.variant < len(section.variants) else None
    return changed(
        section,
        command=variant.command if variant is not None and variant.command else section.command,
        variants=(),
        env=environment(run),
        files=staged_files(run.spec),
        timeout=_time_limit(run),
    )


def stop_command(run: RegionRun, notice_ms: int) -> StopRun:
    """The StopRun of the present placement; `notice_ms` is what the region gives by itself.

    What is evicted goes on elsewhere, so it gets the time that writing a checkpoint takes.
    """
    stop = run.stop
    assert stop is not None, "a stop without an order"
    assert run.node, "a stop without a node"
    if stop.notice_ms >= 0:
        notice_ms = stop.notice_ms
    elif stop.outcome is Outcome.EVICTED and run.spec.checkpoint is not None:
        notice_ms = max(notice_ms, min(run.spec.checkpoint.write_time, MAX_NOTICE_MS))
    assert notice_ms >= 0, "nobody has less than no time"
    return StopRun(
        task=run.task,
        token=run.token,
        outcome=stop.outcome,
        reason=stop.reason,
        notice_ms=notice_ms,
    )


def _time_limit(run: RegionRun) -> int:
    """The task's own limit, or what is left of its deadline, whichever ends first; 0 = none."""
    limit = run.spec.run.timeout
    if not run.until_ms:
        return limit
    assert run.placement_ms > 0, "time is given to what is placed"
    left = max(1, run.until_ms - run.placement_ms)
    return min(limit, left) if limit else left


def environment(run: RegionRun) -> dict[str, str]:
    """The part of the task's environment that does not depend on the node (contract.md).

    Data are named below the work directory, which only the node knows.
    """
    return {
        **run.spec.run.env,
        **{variable_of(item): path_of(item) for _, item in items_of(run.spec)},
        "INTERTIE_TASK": run.task,
        "INTERTIE_RUN": str(run.token.epoch.n),
        "INTERTIE_ARRAY_INDEX": str(run.index),
        "INTERTIE_NODES": str(run.resources.nodes),
        "INTERTIE_NODE_RANK": str(run.rank),
    }
