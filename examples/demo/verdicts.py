"""Print plans: the verdict table of `intertie plan` and the checks behind it."""

from collections.abc import Iterator, Sequence

from examples.demo.reporter import Reporter
from intertie.cli.tasks.plan_view import plan_table
from intertie.model.task import Plan, Verdict

CHECKS = ("REGION", "CHECK", "REQUIRED", "ACTUAL", "PASSED")


def failed_checks(verdict: Verdict) -> list[str]:
    """Return the names of the checks that a region failed."""
    return [check.name for check in verdict.checks if not check.passed]


def show_verdicts(reporter: Reporter, plan: Plan) -> None:
    """Print one verdict per region."""
    reporter.table(*plan_table(plan))


def show_plan(reporter: Reporter, plan: Plan) -> None:
    """Print the verdicts, all checks of the chosen region and the failed checks of the others."""
    if plan.refusal:
        reporter.info(f"Submission would be refused. {plan.refusal}")
    show_verdicts(reporter, plan)
    reporter.console.print()
    reporter.table(CHECKS, list(_checks(plan)))


def _checks(plan: Plan) -> Iterator[Sequence[object]]:
    for verdict in plan.verdicts:
        for check in verdict.checks:
            if verdict.region == plan.chosen or not check.passed:
                passed = "yes" if check.passed else "NO"
                yield (verdict.region, check.name, check.need, check.have, passed)
