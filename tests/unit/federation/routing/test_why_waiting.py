"""The wait reason comes from the region that is closest to feasible."""

from federation.domain.routing.verdicts import why_waiting
from intertie.model.states import WaitReason
from intertie.model.task import Check, Verdict


def infeasible(region: str, reason: WaitReason, *failed: str) -> Verdict:
    checks = tuple(Check(name, "this", "that", passed=False) for name in failed)
    return Verdict(region=region, feasible=False, reason=reason, checks=checks)


def test_region_with_fewer_failed_filters_is_reported() -> None:
    far = infeasible("cn", WaitReason.RESIDENCY, "residency", "capability")
    near = infeasible("eu", WaitReason.NO_MATCHING_REGION, "capability")
    assert why_waiting([far, near]) == (
        WaitReason.NO_MATCHING_REGION,
        "eu: capability: needs this, has that",
    )


def test_temporary_failure_is_reported_first() -> None:
    wrong_jurisdiction = infeasible("a", WaitReason.RESIDENCY, "residency")
    unreachable = infeasible("b", WaitReason.STALE, "reachable")
    assert why_waiting([wrong_jurisdiction, unreachable])[0] is WaitReason.STALE
    small = infeasible("c", WaitReason.NO_MATCHING_REGION, "capability")
    assert why_waiting([wrong_jurisdiction, small])[0] is WaitReason.NO_MATCHING_REGION
