"""`intertie plan`: preview the routing of a task, optionally under what-if changes."""

import textwrap
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output, Project
from intertie.cli.printing import print_lines, print_structured
from intertie.cli.tasks.plan_view import show_plan, suggest_interruptible
from intertie.cli.tasks.task_options import TaskOptions, with_task_options
from intertie.formats.policy_file import load_policy
from intertie.model.arrays import indexes_of
from intertie.model.dependencies import upstreams_of
from intertie.model.lending import WhatIfReclaim
from intertie.model.links import targets_of
from intertie.model.spec import TaskSpec
from intertie.model.task import Plan
from intertie.model.units import parse_bytes, parse_milli
from intertie.sdk.calls.pipelines import standalone
from intertie.sdk.protojson import json_of

CHANGES = "region-down=ID, reclaim=ID:DEVICES, reclaim=ID:cpu=N, reclaim=ID:memory=N, policy=FILE"

WhatIf = Annotated[
    list[str] | None,
    typer.Option("--what-if", metavar="CHANGE", help=f"Simulate a change: {CHANGES}. Repeatable."),
]


@dataclass(slots=True)
class WhatIfChanges:
    """The parsed `--what-if` options."""

    regions_down: list[str] = field(default_factory=list)
    reclaims: list[WhatIfReclaim] = field(default_factory=list)
    policy: bytes = b""


def parse_what_if(texts: list[str]) -> WhatIfChanges:
    """Parse `--what-if` options. Raise BadParameter (exit code 2) for an invalid one."""
    what_if_changes = WhatIfChanges()
    for text in texts:
        name, _, value = text.partition("=")
        id_, _, amount = value.removeprefix("regions/").partition(":")
        if name == "region-down" and id_ and not amount:
            what_if_changes.regions_down.append(id_)
        elif name == "reclaim" and id_ and amount:
            what_if_changes.reclaims.append(_reclaim(id_, amount))
        elif name == "policy" and value:
            if what_if_changes.policy:
                raise typer.BadParameter("give only one policy", param_hint="--what-if")
            what_if_changes.policy = load_policy(Path(value)).canonical
        else:
            raise _unknown(text)
    return what_if_changes


def _reclaim(region: str, amount: str) -> WhatIfReclaim:
    what, _, quantity = amount.rpartition("=")
    match what:
        case "cpu":
            return WhatIfReclaim(region=region, cpu=parse_milli(quantity, "--what-if"))
        case "memory":
            return WhatIfReclaim(region=region, memory=parse_bytes(quantity, "--what-if"))
        case "" if quantity.isdecimal():
            return WhatIfReclaim(region=region, devices=int(quantity))
    raise _unknown(f"reclaim={region}:{amount}")


def _unknown(text: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text!r} is not one of {CHANGES}", param_hint="--what-if")


@with_task_options
def plan(
    ctx: typer.Context,
    options: TaskOptions,
    project: Project = "",
    what_if: WhatIf = None,
    output: Output = Format.TABLE,
) -> None:
    """Show where a task could run, when it would start and what it would cost.

    Each region that cannot run it is listed with the reason. Nothing is submitted. Each task of a
    pipeline is planned as if it could start now.

    Example: intertie plan --gpus H100:1 -- python train.py

    Example: intertie plan task.yaml --what-if region-down=eu
    """
    tasks = options.read(ctx)
    specs = tasks.without_secrets()
    what_if_changes = parse_what_if(what_if or [])

    async def call() -> list[tuple[TaskSpec, Plan]]:
        async with open_client(ctx, project) as client:
            return [
                (
                    spec,
                    await client.plan_task(
                        standalone(spec) if len(specs) > 1 else spec,
                        base=tasks.base,
                        regions_down=what_if_changes.regions_down,
                        reclaims=what_if_changes.reclaims,
                        policy=what_if_changes.policy,
                    ),
                )
                for spec in await client.link_pipeline(specs)
            ]

    _show_plans(run(call()), output)
    suggest_interruptible(specs)


def _show_plans(plans: list[tuple[TaskSpec, Plan]], output: Format) -> None:
    if len(plans) > 1 and output.is_structured:
        named = [{"name": spec.name, **json_of(plan)} for spec, plan in plans]
        print_structured({"plans": named}, output)
        return
    for number, (spec, plan) in enumerate(plans):
        size, upstream = len(indexes_of(spec)), ", ".join(upstreams_of(spec))
        notes = [f"{size} members; times and quotes are per member"] * (size > 0)
        notes += [f"starts after {upstream}"] * bool(upstream)
        notes += [f"connects to {target}" for target in targets_of(spec)]
        if output in (Format.TABLE, Format.WIDE) and (notes or len(plans) > 1):
            title = "; ".join([spec.name or "the task", *notes])
            lines = textwrap.wrap(f"== {title}", 100, break_on_hyphens=False)
            print_lines([*[""] * (number > 0), *lines])
        show_plan(plan, output)
