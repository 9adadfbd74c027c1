"""Choose the regions that store a task's payload."""

import zlib

from federation.domain.core import FederationCore
from federation.domain.membership.registry import RegionRecord
from intertie.base.interfaces import Now
from intertie.model.spec import TaskSpec


def rank_regions(
    core: FederationCore, project: str, spec: TaskSpec, now: Now
) -> list[RegionRecord]:
    """Return the regions that trust and `placement` allow, the likeliest to run the task first.

    Ties are broken the same way each time, so a project does not upload its files again.
    """
    router, placement = core.router, spec.placement
    verdicts = router.verdicts(router.classes.of(spec, (), project), now)
    failed = {v.region: {check.name for check in v.checks if not check.passed} for v in verdicts}
    preferred = placement.prefer or (router.home_of(project),)

    def rank(record: RegionRecord) -> tuple[bool, int, bool, int]:
        checks = failed.get(record.id, {"reachable"})
        tie = zlib.crc32(f"{project}/{record.id}".encode())
        return "reachable" in checks, len(checks), record.id not in preferred, tie

    allowed = [
        record
        for record in core.registry.records.values()
        if core.copies.regions.stays(record.id)
        and not router.refusal(project, record.id, placement)
    ]
    return sorted(allowed, key=rank)
