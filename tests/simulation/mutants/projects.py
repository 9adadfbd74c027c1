"""Mutants of budgets, preemption, variants, moves for savings and workspaces."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_BILLING = "federation.domain.billing"
_TASK_STATE = "federation.domain.task_state"

MUTANTS = (
    Mutant(
        "ignore_reserved_money",
        "A grant leaves the money that other grants of its budget have reserved",
        ("I17",),
        (
            Cut(
                f"{_BILLING}.ledger:_left_ms",
                " - account.reserved",
                "",
            ),
        ),
    ),
    Mutant(
        "ignore_monthly_holds",
        "A monthly budget counts the run time that is granted but not yet rated",
        ("I17",),
        (
            Cut(
                f"{_BILLING}.funds:Funds._budget_ms",
                " - self._by_project[hold.project].nanos",
                "",
            ),
        ),
    ),
    Mutant(
        "run_beyond_grant",
        "A region stops a run whose grant is used up",
        ("I17",),
        (
            Cut(
                "regional.domain.runs.budgets:BudgetTimers._limits",
                "if run.billing.budget_ms:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "preempt_before_quantum",
        "A run is not preempted within its class before it has run for the quantum",
        ("I18",),
        (
            Cut(
                "regional.domain.jobs.running:RunningJobs.served_ms",
                "max(protected_ms, ",
                "max(0, ",
            ),
        ),
    ),
    Mutant(
        "preempt_below_share",
        "Only a project above its share loses runs to other projects",
        ("I18",),
        (
            Cut(
                "regional.domain.scheduler.fair_share:ProjectShares._donors_among",
                "return donors",
                "return [Donor(project, any_level=True) for project in projects]",
            ),
            Cut(
                "regional.domain.scheduler.fair_share:ProjectShares.may_take",
                "if not victims:",
                "if True:",
            ),
            Cut(
                "regional.domain.scheduler.preemption:Preemption.share_tiers",
                "if has_used_more:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "resume_as_any_variant",
        "Only the variant that wrote a checkpoint resumes from it, unless it is portable",
        ("I19",),
        (Cut("intertie.model.variants:is_portable", "return spec", "return True or spec"),),
    ),
    Mutant(
        "move_for_small_saving",
        "A task moves only for a saving of at least 15%",
        ("I20",),
        (
            Cut(
                "federation.domain.routing.leaving:should_leave",
                " * (1 - MIN_GAIN)",
                "",
            ),
        ),
    ),
    Mutant(
        "end_stopped_workspace",
        "A workspace stops where another task would end",
        ("I21",),
        (Cut(f"{_TASK_STATE}.lifecycle:transition", "and task.is_workspace", "and False"),),
    ),
)
