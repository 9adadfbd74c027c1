"""What an owner lends, as far as its summary tells: whom it would refuse, how much is left.

The region decides by its own policy on every offer and admission; this only spares the question.
"""

from collections.abc import Sequence

from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.model.pool import LendingTerms, ResourceRequest
from intertie.model.units import format_millis


def refusal(scheduling_class: SchedulingClass, terms: LendingTerms) -> str:
    """Why guests like these are refused; empty if they are not."""
    if not terms.open:
        return "lends nothing at this hour"
    if (
        terms.projects
        and scheduling_class.project
        and scheduling_class.project not in terms.projects
    ):
        return "lends to other projects"
    if terms.kinds and scheduling_class.kind not in terms.kinds:
        return f"lends to {', '.join(terms.kinds)}"
    want = scheduling_class.want
    classes = {want.data_class, *(source.data_class for source in want.sources)} - {""}
    if terms.data_classes and not classes <= {*terms.data_classes}:
        return f"takes {', '.join(terms.data_classes)} data"
    if terms.models and not any(_has(shape, terms.models) for shape in scheduling_class.shapes):
        return f"lends {', '.join(terms.models)}"
    longest_ms = terms.longest_run_ms
    if longest_ms and not 0 < scheduling_class.timeout_ms <= longest_ms:
        return f"lends to tasks with a run.timeout of up to {format_millis(longest_ms)}"
    if scheduling_class.write_ms > terms.notice_ms:
        notice, takes = format_millis(terms.notice_ms), format_millis(scheduling_class.write_ms)
        return f"gives notice of {notice}, and writing a checkpoint takes {takes}"
    if not scheduling_class.interruptible and 0 < terms.closes_in_ms < _known_ms(scheduling_class):
        left = terms.closes_in_ms // 60_000
        return f"lends for {left} min more, and the work takes longer and is not interruptible"
    return ""


def _has(shape: ResourceRequest, models: Sequence[str]) -> bool:
    """Whether a variant takes no devices, or can take some of these."""
    return not shape.devices or not shape.device_models or bool({*models} & {*shape.device_models})


def _known_ms(scheduling_class: SchedulingClass) -> int:
    return scheduling_class.work.ms if scheduling_class.work.source != "assumed" else 0


def left_units(shape: ResourceRequest, terms: LendingTerms) -> float:
    """How many units guests may still take."""
    assert shape.cpu > 0 < shape.memory, "a unit takes something"
    nodes = shape.nodes
    assert nodes > 0, "a unit is somewhere"
    bounds = [terms.left_cpu // (shape.cpu * nodes), terms.left_memory // (shape.memory * nodes)]
    if shape.devices:
        bounds.append(terms.left_devices // (shape.devices * nodes))
    return float(max(0, min(bounds)))
