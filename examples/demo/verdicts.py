"""Plans as the demo shows them: the verdicts of `intertie plan`, then the checks that decided."""

from collections.abc import Iterator, Sequence

from examples.demo.telling import Telling
from intertie.cli.tasks.plan_view import plan_table
from intertie.model.task import Plan, Verdict

CHECKS = ("REGION", "CHECK", "NEED", "HAVE", "HOLDS")


def fails(verdict: Verdict) -> list[str]:
    """The names of the checks that a region fails."""
    return [check.name for check in verdict.checks if not check.passed]


def show_verdicts(tell: Telling, plan: Plan) -> None:
    """A line per region."""
    tell.table(*plan_table(plan))


def show_plan(tell: Telling, plan: Plan) -> None:
    """A line per region; every check of the chosen one, of the others those that fail."""
    if plan.refusal:
        tell.fact(f"Submission would be refused. {plan.refusal}")
    show_verdicts(tell, plan)
    tell.console.print()
    tell.table(CHECKS, list(_checks(plan)))


def _checks(plan: Plan) -> Iterator[Sequence[object]]:
    for verdict in plan.verdicts:
        for check in verdict.checks:
            if verdict.region == plan.chosen or not check.passed:
                holds = "yes" if check.passed else "NO"
                yield (verdict.region, check.name, check.need, check.have, holds)
