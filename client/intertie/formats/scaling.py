"""The sentence that the CLI and the console make of a service's scaling rule."""

from collections.abc import Mapping

from intertie.formats.run_status import Translate
from intertie.model.services import ScalingReason, ScalingStatus

SCALING_TEXTS: Mapping[ScalingReason | None, str] = {
    None: "learned: billed time %(change)s, saves %(saving)s counting waits",
    ScalingReason.FIXED: "fixed",
    ScalingReason.DISABLED: "reactive: wait_cost is 0",
    ScalingReason.NOT_TRAINED: "reactive: still learning",
    ScalingReason.TRAINING_FAILED: "reactive: training failed",
    ScalingReason.NO_SAVING: "reactive: learning saves nothing",
    ScalingReason.LOAD_UNKNOWN: "reactive: gap in load reports",
    ScalingReason.UNUSUAL_LOAD: "reactive: unusual load",
    ScalingReason.REPLICAS_LIMITED: "reactive: replicas are limited",
    ScalingReason.PEER_IS_WARM: "reactive: another region is warm",
}


def format_scaling(status: ScalingStatus | None, _: Translate = str) -> str:
    """Return the rule that acts, with its estimates or its reason. `_` translates it."""
    if status is None:
        return "-"
    estimates = {"saving": f"{status.saving:.0%}", "change": f"{status.replica_time_change:+.0%}"}
    return _(SCALING_TEXTS[status.reason]) % estimates
