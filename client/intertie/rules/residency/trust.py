"""Apply a project's trusted regions and default residency (docs/tasks/trust.md)."""

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.project import ProjectTrust
from intertie.model.spec import Placement, TaskSpec
from intertie.rules.residency.constraints import build_constraints
from intertie.rules.residency.evaluator import compile_policy
from intertie.rules.residency.inheritance import with_bounds
from intertie.rules.residency.policy import Policy

ANYWHERE = Placement()
TRUST_REMEDY = "A manager of the project can change that with `intertie project trust`."


def destination_refusal(
    policy: Policy, trust: ProjectTrust, region: str, path: str, placement: Placement = ANYWHERE
) -> str:
    """Return why a region may receive no data of a task, or "" if it may.

    Whatever sends a project's data to a region asks this function first. Data with a residency must
    also pass `decide` or `check_egress`, which depend on where it comes from.

    Args:
        policy: Defines the zones.
        trust: The current settings of the task's project.
        region: The ID of the region.
        path: Its jurisdiction path, or empty if that is unknown.
        placement: The task's own choice, which can only narrow the project's.
    """
    if trust.regions and region not in trust.regions:
        return f"the project does not trust {region}"
    if trust.has_residency:
        bounds = compile_policy(policy).check_bounds(build_constraints(trust.residency), path)
        if not bounds.allowed:
            return f"{region} is outside the project's residency"
    if region in placement.never or (placement.only and region not in placement.only):
        return f"the task's placement excludes {region}"
    return ""


def with_project_residency(spec: TaskSpec, trust: ProjectTrust, policy: Policy) -> TaskSpec:
    """Return the spec, restricted to the areas that both it and its project allow.

    Raises:
        IntertieError: RESIDENCY_VIOLATION if there is none, or if only the task allows a relay.
    """
    if not trust.has_residency:
        return spec
    if spec.residency.allow_relay and not trust.allow_relay:
        message = "residency.allow_relay: the project's residency allows no relay."
        raise error(Reason.RESIDENCY_VIOLATION, message, remedy=f"Remove it. {TRUST_REMEDY}")
    try:
        residency = with_bounds(spec.residency, trust.residency, policy, "residency")
    except IntertieError:
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"residency: a task can only narrow its project's, which is {trust.residency_text}.",
            remedy=f"Remove it, or name areas inside the project's. {TRUST_REMEDY}",
        ) from None
    return changed(spec, residency=residency)
