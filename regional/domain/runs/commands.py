"""Build the start and stop commands that the region sends to agents."""

from collections.abc import Callable, Sequence

from intertie.base.values import changed
from intertie.model.arrays import INDEX_VARIABLE, array_id_of, parameters_of, with_braces
from intertie.model.dependencies import input_of_member, with_consumer
from intertie.model.features import OWNER_RESOURCES
from intertie.model.images import pinned_image
from intertie.model.inputs import items_of, path_of, staged_files, variable_of
from intertie.model.names import TaskName
from intertie.model.outputs import ignore_pattern
from intertie.model.partners import unqualified_task
from intertie.model.pool import NodeCapability
from intertie.model.run_identity import USER_VARIABLE
from intertie.model.run_record import GIT_COMMIT_VARIABLE, git_commit
from intertie.model.runtimes import ANY_RUNTIME
from intertie.model.sharing import sharing_of
from intertie.model.spec import CheckpointSpec, DataItem, IfUnavailable, Kind, RunSpec
from intertie.model.states import Outcome, Party
from intertie.model.validate.defaults import (
    CHECKPOINT_INTERVAL_MS,
    CHECKPOINT_SETTLE_MS,
    MAX_NOTICE_MS,
)
from intertie.model.variants import VARIANT_VARIABLE, variant_name
from intertie.rules.residency.cache_keys import cache_keys
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import StartRun, StopRun

ZonePaths = Callable[[tuple[str, ...], str], tuple[str, ...]]
"""Expands the residency zones of a federation to paths that the agent can compare with its site."""


def start_command(
    run: RegionRank, lease_ms: int, paths: ZonePaths, ranks: Sequence[RegionRank]
) -> StartRun:
    """Return the start command of one of a run's `ranks`, with the first lease of a `move` run."""
    assert run.node, "only a placed run is started"
    assert run.token.sub > 0 or run.preparation, "each placement has its own token"
    assert run.is_move or not lease_ms, "only `move` runs have a lease"
    spec = run.spec
    checkpoint = spec.checkpoint or CheckpointSpec()
    interval_ms = checkpoint.interval or CHECKPOINT_INTERVAL_MS
    addresses = tuple(rank.placement.address for rank in ranks)
    pinned = run.placement.pinned
    return StartRun(
        task=run.task,
        run=run.token.epoch.n,
        token=run.token,
        index=run.request.index,
        rank=run.rank,
        nodes=run.resources.nodes,
        execution=execution_spec(run),
        outputs=tuple(output.path or "*" for output in spec.outputs),
        exports=tuple(changed(o, path=o.path or "*") for o in spec.outputs if o.uri),
        data=_inputs(run, spec.data),
        model_weights=_inputs(run, spec.model_weights),
        checkpoint_uri=checkpoint.uri,
        cache_keys=cache_keys(spec, run.project, principal=run.request.cache_owner),
        service=spec.service,
        cpu=run.resources.cpu,
        memory=run.resources.memory,
        disk=run.resources.disk,
        shm=run.variant_spec.resources.shm,
        devices=run.placement.devices,
        device_share=run.placement.share if run.resources.sharing else 0,
        is_move=run.is_move,
        has_home_lease=run.has_home_lease,
        lease_ms=lease_ms,
        checkpoint_interval_ms=interval_ms,
        checkpoint_settle_ms=checkpoint.settle or min(CHECKPOINT_SETTLE_MS, interval_ms // 2),
        checkpoint=(pinned.checkpoint if pinned else None) or run.checkpoint,
        pinned_token=pinned.token if pinned else None,
        announces_snapshot=not run.native and spec.workspace is None,
        within=paths(spec.residency.within, run.federation),
        not_within=paths(spec.residency.not_within, run.federation),
        master=run.placement.rendezvous,
        endpoints=tuple(r.placement.endpoint for r in ranks) if run.placement.endpoint else (),
        addresses=addresses if all(addresses) else (),
        awaits_launch=run.resources.nodes > 1 and not run.has_started,
        started_ms=run.placement.started_ms,
        hang_timeout_ms=spec.tolerance.hang_timeout,
        skips_driver_check=run.variant_spec.resources.accelerators.runtime == ANY_RUNTIME,
        may_idle=spec.kind in (Kind.SERVICE, Kind.WORKSPACE),
        workspace=spec.workspace,
        sharing=sharing_of(run.variant_spec.gang),
        checkpoint_ignore=tuple(map(ignore_pattern, checkpoint.ignore)),
        has_checkpoint_section=spec.checkpoint is not None,
        always_restore=checkpoint.always_restore,
        links=spec.connect,
        needs_rdma=run.resources.rdma,
        principal=run.request.cache_owner,
        allow_submit=bool(run.request.submit_user),
        is_preparation=bool(run.preparation),
        is_guest=not run.native,
        reclaim_notice_ms=run.request.notice_ms,
        has_other_copy=_may_have_other_copy(run, checkpoint),
    )


def with_access(command: StartRun, run: RegionRank, node: NodeCapability) -> StartRun:
    """Tell a node what decides whether a run gets the owner's credentials and IMEX channel."""
    if OWNER_RESOURCES not in node.features:
        return command
    levels = (run.resources.topology, run.resources.preferred_topology)
    asks_for_nvlink = run.resources.nodes > 1 and "nvlink" in levels
    return changed(command, at_home=run.request.at_home, asks_for_nvlink=asks_for_nvlink)


def _may_have_other_copy(run: RegionRank, spec: CheckpointSpec) -> bool:
    """Only the federation knows the copies of a snapshot that the run has written itself."""
    if run.checkpoint is None or run.checkpoint.token.epoch != run.token.epoch:
        return run.request.has_other_copy
    is_copied = not run.native and not spec.uri and spec.copies != 1
    return is_copied and spec.if_unavailable is not IfUnavailable.RESTART


def _inputs(run: RegionRank, items: tuple[DataItem, ...]) -> tuple[DataItem, ...]:
    items = tuple(input_of_member(item, run.request.index) for item in items)
    if revision := run.request.inputs_revision:
        items = tuple(with_consumer(item, str(revision)) for item in items)
    if not run.spec.allow_failed_members:
        return items
    task_id = TaskName.parse(run.task).id
    consumer = array_id_of(task_id) if run.spec.array else task_id
    return tuple(with_consumer(item, consumer) for item in items)


def execution_spec(run: RegionRank) -> RunSpec:
    """Resolve the task's `run` section for this placement. Other fields pass through unchanged."""
    section = run.variant_spec.run
    command = section.command
    if run.spec.array and not section.shell:  # A shell expands variables by itself.
        names = _member_variables(run)
        command = tuple(with_braces(argument, names) for argument in command)
    return changed(
        section,
        command=command,
        image=pinned_image(section.image, run.image_digest),
        network="none" if run.request.offline else section.network,
        env=environment(run),
        files=staged_files(run.spec),
        timeout=time_limit(run),
    )


def stop_command(run: RegionRank, notice_ms: int) -> StopRun:
    """Return the stop command for the current placement. `notice_ms` is the region's default.

    An evicted or preempted run continues later, so it gets enough time to write a checkpoint.
    """
    stop = run.stop
    assert stop is not None, "the run has no stop request"
    assert run.node, "the run is not placed"
    outcome = stop.outcome
    is_at_limit = outcome is Outcome.TIMED_OUT and stop.cause is Party.TASK and run.has_started
    if is_at_limit and run.spec.max_requeues:
        outcome = Outcome.EVICTED  # The node then waits for a save, and keeps the disk whole.
    if stop.notice_ms >= 0:
        notice_ms = stop.notice_ms
    elif outcome in (Outcome.EVICTED, Outcome.PREEMPTED):
        notice_ms = save_grace_ms(run, notice_ms)
    assert notice_ms >= 0, "the notice is not negative"
    return StopRun(
        task=run.task,
        token=run.token,
        outcome=outcome,
        reason=stop.reason,
        notice_ms=notice_ms,
    )


def probe_command(run: RegionRank) -> StopRun:
    """Ask a node to confirm that a run is dead. Absence from its hello does not prove that.

    A node answers a stop command for an unknown run with an ENDED update and `lost` evidence.
    """
    return StopRun(
        task=run.task,
        token=run.token,
        outcome=Outcome.LOST,
        reason="the node does not list it",
        notice_ms=0,
    )


def save_grace_ms(run: RegionRank, notice_ms: int) -> int:
    """Return the grace period of a run that continues later. `notice_ms` is the region's default.

    A save may be in progress, and SIGTERM may start another, so the default grows by two measured
    saves. A task controls that measurement, so the owner's notice limits it.
    """
    declared_ms = run.spec.checkpoint.write_time if run.spec.checkpoint else 0
    measured_ms = notice_ms + 2 * run.longest_save_ms
    if not run.native:
        measured_ms = min(measured_ms, run.request.notice_ms)
    return grace_ms(max(declared_ms, measured_ms), notice_ms)


def grace_ms(write_ms: int, notice_ms: int) -> int:
    """Return the grace period of a run that needs `write_ms` to write a checkpoint."""
    return max(notice_ms, min(write_ms, MAX_NOTICE_MS))


def time_limit(run: RegionRank) -> int:
    """Return the shorter of the run's timeout and the time until its deadline, or 0 for none."""
    limit = run.timeout_ms
    if not run.request.deadline_ms:
        return limit
    assert run.placement.created_ms > 0, "the run is not placed"
    left = max(1, run.request.deadline_ms - run.placement.created_ms)
    return min(limit, left) if limit else left


def environment(run: RegionRank) -> dict[str, str]:
    """Return the task's environment variables that do not depend on the node.

    Input paths are relative to the work directory, which only the node knows.
    """
    port = str(run.spec.service.port) if run.spec.service else ""
    variant = variant_name(run.spec, run.request.variant)
    commit = run.request.git_commit or git_commit(run.spec)
    return {
        **({GIT_COMMIT_VARIABLE: commit} if commit else {}),
        **({"PORT": port, "INTERTIE_SERVICE_PORT": port} if port else {}),
        **run.variant_spec.run.env,
        **({VARIANT_VARIABLE: variant} if variant else {}),
        **{variable_of(item): path_of(item) for _, item in items_of(run.spec)},
        "INTERTIE_TASK": unqualified_task(run.task),
        "INTERTIE_TASK_ID": run.task.rpartition("/")[2],
        **({USER_VARIABLE: run.request.submit_user} if run.request.submit_user else {}),
        "INTERTIE_RUN": str(run.token.epoch.n),
        **_member_variables(run),
        **run.request.variables,
        "INTERTIE_NODES": str(run.resources.nodes),
        "INTERTIE_NODE_RANK": str(run.rank),
    }


def _member_variables(run: RegionRank) -> dict[str, str]:
    index = run.request.index
    return {**parameters_of(run.spec, index), INDEX_VARIABLE: str(index)}
