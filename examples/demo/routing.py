"""Latency, residency and the place of data each send the same task to another region.

Each step adds one field to job.yaml. It also plans the task without that field, to check that
the field has decided the route.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from examples.demo.session import HERE, Session
from intertie.cli.tasks.plan_view import plan_table
from intertie.cli.tasks.specs import read_task
from intertie.model.task import CheckReason, Plan, Task, Verdict

FILE = "job.yaml"


@dataclass(frozen=True)
class Route:
    """Where a task ran, and the router's verdict on the region that it would have used."""

    name: str
    region: str
    avoided: Verdict

    def is_decided_by(self, check: str) -> bool:
        """Return whether this filter, and no other, kept the task from the avoided region."""
        return self.region != self.avoided.region and _failed_checks(self.avoided) == [check]


def route_three_ways(session: Session, producer: Task) -> None:
    """Run the three steps. `producer` has written the data set."""
    report = session.report
    # The SDK would announce which task `task:prepare` names.
    logging.getLogger("intertie.files").setLevel(logging.ERROR)

    report.step("4. Measured latency decides a route")
    route = _route(session, "latency={origin: suzhou-core, max_rtt: 100ms}", _is_measured)
    report.check(
        route.is_decided_by("latency"),
        f"It ran in {route.region}. Without `latency`, its plan is {route.avoided.region}.",
    )

    report.step("5. Residency decides a route")
    route = _route(session, "residency={within: [CN]}", _is_complete)
    report.check(
        route.is_decided_by("residency"),
        f"It ran in {route.region}. Without `residency`, its plan is {route.avoided.region}.",
    )

    report.step("6. The place of data decides a route: the task reads the output of step 3")
    route = _route(session, "data=[{name: corpus, uri: 'task:prepare/corpus'}]", _has_all_offers)
    score = route.avoided.score
    size_mib = int(session.log(route.name)) >> 20
    report.check(
        route.region == producer.runs[-1].region and score and score.transfer_ms > 0 and size_mib,
        f"It read {size_mib} MiB in {route.region}. "
        f"Without `data`, its plan is {route.avoided.region}.",
    )


def _route(session: Session, field: str, is_ready: Callable[[Plan], bool]) -> Route:
    """Plan the task without and with a field, show the second plan, and run the task."""
    without = _plan(session, [], _has_all_offers)
    plan = _plan(session, [field], is_ready)
    name = session.submit(f'{FILE} --set "{field}"')
    titles, rows = plan_table(plan)
    cells = [dict(zip(titles, row, strict=True)) for row in rows]
    session.report.table(*((each[""], each["REGION"], _summary(each)) for each in cells))
    session.report.note(plan.conclusion)
    (avoided,) = [each for each in plan.verdicts if each.region == without.chosen]
    return Route(name, session.succeeded(name).runs[-1].region, avoided)


def _summary(cells: dict[str, str]) -> str:
    """Shorten a row of `intertie plan`."""
    if cells["VERDICT"] != "can run":
        return cells["REASON"]
    terms = [f"{title.lower()} {cells[title]}" for title in ("TRANSFER", "RUN", "QUOTE")]
    return ", ".join(filter(None, [*terms, cells["REASON"]]))


def _plan(session: Session, fields: list[str], is_ready: Callable[[Plan], bool]) -> Plan:
    """Do what `intertie plan job.yaml --set FIELD` does, until the router has what it needs."""
    (spec,) = session.client.link_pipeline([read_task(str(HERE / FILE), fields).spec])

    def poll() -> Plan | None:
        plan = session.client.plan_task(spec, base=HERE)
        return plan if is_ready(plan) else None

    return session.report.until("the regions' offers and measurements", poll)


def _failed_checks(verdict: Verdict) -> list[str]:
    return [check.name for check in verdict.checks if not check.passed]


def _is_complete(plan: Plan) -> bool:
    """Return whether each region is reachable, and can start the task now if it may run it."""
    is_reachable = all("reachable" not in _failed_checks(each) for each in plan.verdicts)
    is_free = all(each.units_now for each in plan.verdicts if each.feasible)
    return bool(plan.chosen) and is_reachable and is_free


def _has_all_offers(plan: Plan) -> bool:
    return _is_complete(plan) and all(each.feasible for each in plan.verdicts)


def _is_measured(plan: Plan) -> bool:
    """Return whether all round trips come from probes, and none from an estimate."""
    reasons = {check.reason for each in plan.verdicts for check in each.checks}
    are_known = all(each.rtt_p95_ms is not None for each in plan.verdicts)
    return _is_complete(plan) and are_known and CheckReason.ESTIMATED not in reasons
