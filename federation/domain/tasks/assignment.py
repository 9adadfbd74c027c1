"""Build and store the grant of an assignment. `ledger` decides how much run time it covers."""

from intertie.metering.grant import Grant, grant_sha256, resources_of
from intertie.model.names import shard_of_id
from intertie.model.pool import ResourceRequest
from intertie.model.task import Task
from intertie.residency import EMPTY_POLICY, Policy
from intertie.runtime.effects import Write

_ACCEPT_WITHIN_MS = 7 * 24 * 3_600_000
"""A region refuses an assignment that arrives later than this; the task is then assigned again."""


def grant_of(
    task: Task,
    shape: ResourceRequest,
    spec_sha256: str,
    budget_ms: int,
    price_version: str,
    policy: Policy = EMPTY_POLICY,
) -> Grant:
    """The grant for the newest run of a task. The same arguments give the same bytes."""
    run = task.run
    assert run is not None, "an assigned task has a run"
    return Grant(
        task=task.id,
        epoch=str(run.token.epoch),
        region=run.region,
        project=task.project,
        payer=task.project,
        spec_sha256=spec_sha256,
        resources=resources_of(shape),
        price_version=price_version,
        policy_sha256=policy.sha256 if policy.is_set else "",
        not_after_ms=run.assigned_ms + _ACCEPT_WITHIN_MS,
        assigned_ms=run.assigned_ms,
        budget_ms=budget_ms,
    )


def stored(task: str, grant: bytes) -> Write:
    """The row of a grant. Records cite its digest alone: the scope finds it without its shard."""
    digest = grant_sha256(grant)
    return Write(shard_of_id(task), "grant", digest, grant, digest, task)
