"""Adds `task update` requests, at times when they race with assignments, starts and timeouts."""

import random
from dataclasses import replace

from intertie.base.values import changed
from intertie.model.money import Money
from intertie.model.spec import Budget, Priority, TaskSpec
from intertie.model.task_updates import UpdateSettings
from intertie.model.units import DAY_MS
from tests.simulator.checkers.isolation import BYSTANDERS
from tests.simulator.swarm.plan import ClientRequest, Plan


def add_updates(plan: Plan) -> Plan:
    """Update some tasks in half of the plans. The other requests keep their numbers."""
    rng = random.Random(f"{plan.seed}/updates")
    share = rng.choice((0.0, 0.0, 0.3, 0.8))
    updates = []
    for number, request in enumerate(plan.requests):
        spec = request.spec
        if request.kind != "submit" or spec is None or rng.random() >= share:
            continue
        for _ in range(rng.randint(1, 3)):
            near_timeout_ms = spec.run.timeout + rng.randint(0, 600)
            delay_ms = rng.choice((rng.randint(10, 400), rng.randint(400, 9_000), near_timeout_ms))
            at_ms = min(request.at_ms + delay_ms, plan.safety_ms)
            update = _settings(rng, spec)
            if request.project in BYSTANDERS and _affords_only_faulty_region(spec, update):
                continue
            if _may_exceed_hourly_budget(spec, update):
                continue
            updates.append(ClientRequest(kind="update", at_ms=at_ms, n=number, update=update))
    return replace(plan, requests=(*plan.requests, *updates))


def _affords_only_faulty_region(spec: TaskSpec, update: UpdateSettings) -> bool:
    """A bystander's task must succeed, but below 3/4 of its budget it must wait for berlin."""
    old = spec.budget.total if spec.budget else None
    new = update.budget.total if update.budget else None
    if spec.estimate is None or old is None or new is None:
        return False
    return 4 * new.total_nanos < 3 * old.total_nanos


def _may_exceed_hourly_budget(spec: TaskSpec, update: UpdateSettings) -> bool:
    """With more CPUs, `per_hour` may allow only cheap regions, and those may never heal."""
    has_limit = spec.budget is not None and spec.budget.per_hour is not None
    return has_limit and update.resources is not None and update.resources.cpu > spec.resources.cpu


def _settings(rng: random.Random, spec: TaskSpec) -> UpdateSettings:
    budget = spec.budget or Budget()
    # A total below the estimate would exclude every region, as it does at submission.
    nanos = (budget.total or Money("EUR", 1_000_000 if spec.estimate else 25)).total_nanos
    total = Money.of_nanos("EUR", int(nanos * rng.choice((0.5, 0.9, 3))))
    choices = [
        UpdateSettings(timeout_ms=rng.choice((0, 30_000, 90_000))),
        UpdateSettings(timeout_ms=rng.choice((6_000, 20_000))),
        UpdateSettings(deadline_ms=rng.choice((0, 25_000, DAY_MS))),
        UpdateSettings(priority=rng.choice(list(Priority))),
        UpdateSettings(resources=changed(spec.resources, cpu=rng.choice((250, 500)))),
        UpdateSettings(budget=changed(budget, total=total)),
    ]
    if spec.array:
        choices += [UpdateSettings(max_parallel=limit) for limit in (0, 1, 2)]
    return rng.choice(choices)
