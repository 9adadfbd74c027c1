"""Which tasks stay in their own federation (ADR 74).

A region that belongs to another federation only lends to this one. It opens no port for this
federation and shows it no volumes, so all data passes through the relay. It enforces that itself.
Tasks that name nodes need no rule here, because they run only at home.
"""

from intertie.model.inputs import VOLUME, items_of
from intertie.model.spec import Kind, TaskSpec
from intertie.model.task import Check, CheckReason


def own_region_need(spec: TaskSpec, *, is_link_target: bool) -> str:
    """Return what keeps a task from the regions that only lend, such as "a service", or ""."""
    if spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        return f"a {spec.kind}"
    if spec.connect or is_link_target:
        return "a task with a link"
    if any(item.uri.startswith(VOLUME) for _, item in items_of(spec)):
        return "a task with a volume"
    if spec.payload is not None:
        return "a task whose residency forbids the federation's relay"
    return ""


def only_lends_check(need: str) -> Check:
    """Return the failed check of a region that only lends, given an `own_region_need`."""
    wanted = f"a region of this federation for {need}"
    have = "one of another federation, which only lends"
    return Check("lending", wanted, have, False, CheckReason.ONLY_LENDS)


def only_lends_remedy(region: str, need: str) -> str:
    """Return the sentence for that check."""
    return f"{region} belongs to another federation and only lends, so it cannot run {need}."
