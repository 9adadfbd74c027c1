"""Residency of a task's payload: its command, environment, files, data and model weights.

The federation stores the payload before it chooses a region, so its replicas must satisfy the
task's residency too. See "The payload" in docs/residency.md.
"""

from collections.abc import Iterator, Mapping, Sequence

from intertie.model.inputs import BLOB, class_of, items_of
from intertie.model.secrets import secret_names
from intertie.model.spec import DataItem, FileRef, RunSpec, TaskSpec, Variant
from intertie.residency.constraints import constraints_of
from intertie.residency.evaluator import compile_policy
from intertie.residency.paths import ResidencyDecision
from intertie.residency.policy import Policy
from intertie.values import changed

_NO_DIGEST = "0" * 64


def without_payload(spec: TaskSpec) -> TaskSpec:
    """Reduce a packed spec to its routing metadata. The result is valid and is routed the same.

    Digests are replaced too: the digest of a short file lets anyone confirm a guessed content.
    """
    run = RunSpec(
        command=("-",),
        variants=tuple(Variant(when=v.when, resources=v.resources) for v in spec.run.variants),
        files=tuple(
            FileRef(path=str(i), sha256=_NO_DIGEST, size=file.size)
            for i, file in enumerate(spec.run.files)
        ),
        timeout=spec.run.timeout,
        secrets=secret_names(spec.run),
        secret_scope=spec.run.secret_scope,
    )
    return changed(
        spec,
        run=run,
        data=_without_content(spec.data),
        model_weights=_without_content(spec.model_weights),
        outputs=(),
    )


def _without_content(items: Sequence[DataItem]) -> tuple[DataItem, ...]:
    return tuple(changed(item, uri=BLOB + _NO_DIGEST, path="") for item in items)


def payload_violation(
    policy: Policy,
    spec: TaskSpec,
    *,
    replica: str,
    submitter: str,
    regions: Mapping[str, str],
    day: str,
) -> ResidencyDecision | None:
    """Return the rule that keeps a restricted task's payload from a replica, or None.

    Args:
        policy: the current residency policy.
        spec: the task, with or without its payload. `allow_relay` is not considered.
        replica: jurisdiction path of the replica; empty if undeclared.
        submitter: jurisdiction path that the payload is uploaded from; empty if undeclared.
        regions: jurisdiction paths by region ID, for `at` of data items.
        day: today as YYYY-MM-DD, for rules that expire.
    """
    if not replica:
        return ResidencyDecision(False, "undeclared relay", "it declares no jurisdiction")
    table, constraints = compile_policy(policy), constraints_of(spec)
    bounds = table.check_bounds(constraints, replica)
    if not bounds.allowed:
        return bounds
    for data_class, origins in _transfers(spec, submitter, regions):
        if not origins:
            reason = f"the project declares no jurisdiction that its {data_class} data comes from"
            return ResidencyDecision(False, "undeclared submitter", reason)
        decisions = [
            table.check_transfer(data_class, constraints.basis, at, replica, day) for at in origins
        ]
        if not any(decision.allowed for decision in decisions):
            return decisions[0]
    return None


def _transfers(
    spec: TaskSpec, submitter: str, regions: Mapping[str, str]
) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield (data class, origins) for each transfer that an upload makes; one origin must pass."""
    classified = [(class_of(spec, item), item.at) for _, item in items_of(spec)]
    for data_class, copies in [(spec.residency.data_class, ()), *classified]:
        if not data_class:
            continue
        if copies:
            yield data_class, [regions.get(region, region) for region in copies]
        if submitter:
            yield data_class, [submitter]
        elif not copies and not spec.residency.within:
            yield data_class, []
