"""Why a task waits: told of the region that is nearest to taking it."""

from federation.domain.routing.verdicts import why_waiting
from intertie.model.states import WaitReason
from intertie.model.task import Check, Verdict


def cannot(region: str, reason: WaitReason, *failed: str) -> Verdict:
    checks = tuple(Check(name, "this", "that", passed=False) for name in failed)
    return Verdict(region=region, feasible=False, reason=reason, checks=checks)


def test_a_region_that_fails_one_filter_is_nearer_than_one_that_fails_two() -> None:
    far = cannot("cn", WaitReason.RESIDENCY, "residency", "capability")
    near = cannot("eu", WaitReason.NO_MATCHING_REGION, "capability")
    assert why_waiting([far, near]) == (
        WaitReason.NO_MATCHING_REGION,
        "eu: capability: needs this, has that",
    )


def test_of_regions_that_fail_one_filter_the_one_that_mends_by_itself_is_told() -> None:
    lawful = cannot("a", WaitReason.RESIDENCY, "residency")
    silent = cannot("b", WaitReason.STALE, "reachable")
    assert why_waiting([lawful, silent])[0] is WaitReason.STALE
    small = cannot("c", WaitReason.NO_MATCHING_REGION, "capability")
    assert why_waiting([lawful, small])[0] is WaitReason.NO_MATCHING_REGION
