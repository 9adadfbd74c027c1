"""`intertie plan`: what would happen to a task, now or if things were otherwise."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.calling import open_client, run
from intertie.cli.options import Format, Output, Project, reject_options
from intertie.cli.tasks.plan_view import show_plan
from intertie.cli.tasks.specs import Changes, TaskFile, read_task
from intertie.model.lending import WhatIfReclaim
from intertie.model.task import Plan
from intertie.model.units import parse_bytes, parse_milli
from intertie.sdk.policy.file import load_policy

CHANGES = "region-down=ID, reclaim=ID:DEVICES, reclaim=ID:cpu=N, reclaim=ID:memory=N, policy=FILE"

WhatIf = Annotated[
    list[str] | None,
    typer.Option("--what-if", metavar="CHANGE", help=f"Suppose one of {CHANGES}; repeatable."),
]


@dataclass(slots=True)
class Supposed:
    """What the options suppose."""

    regions_down: list[str] = field(default_factory=list)
    reclaims: list[WhatIfReclaim] = field(default_factory=list)
    policy: bytes = b""


def read_supposed(texts: list[str]) -> Supposed:
    """Read `--what-if`. Raises BadParameter (exit code 2) naming the one at fault."""
    supposed = Supposed()
    for text in texts:
        name, _, value = text.partition("=")
        id_, _, amount = value.removeprefix("regions/").partition(":")
        if name == "region-down" and id_ and not amount:
            supposed.regions_down.append(id_)
        elif name == "reclaim" and id_ and amount:
            supposed.reclaims.append(_reclaim(id_, amount))
        elif name == "policy" and value:
            if supposed.policy:
                raise typer.BadParameter("give only one policy", param_hint="--what-if")
            supposed.policy = load_policy(Path(value)).canonical
        else:
            raise _unknown(text)
    return supposed


def _reclaim(region: str, amount: str) -> WhatIfReclaim:
    what, _, much = amount.rpartition("=")
    match what:
        case "cpu":
            return WhatIfReclaim(region=region, cpu=parse_milli(much, "--what-if"))
        case "memory":
            return WhatIfReclaim(region=region, memory=parse_bytes(much, "--what-if"))
        case "" if much.isdecimal():
            return WhatIfReclaim(region=region, devices=int(much))
    raise _unknown(f"reclaim={region}:{amount}")


def _unknown(text: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text!r} is none of {CHANGES}", param_hint="--what-if")


def plan(
    ctx: typer.Context,
    file: TaskFile,
    changes: Changes = None,
    project: Project = "",
    what_if: WhatIf = None,
    wide: Annotated[
        bool, typer.Option("--wide", help="Every factor too; the same as -o wide.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Say per region whether a task could run, when, at what price, and why (not).

    Nothing is submitted.
    """
    if wide and output is not Format.WIDE:
        reject_options(ctx, "--output", why="with --wide")
    given = read_task(file, changes)
    supposed = read_supposed(what_if or [])

    async def ask() -> Plan:
        async with open_client(ctx, project) as client:
            return await client.plan_task(
                given.spec,
                base=given.base,
                regions_down=supposed.regions_down,
                reclaims=supposed.reclaims,
                policy=supposed.policy,
            )

    show_plan(run(ask()), Format.WIDE if wide else output)
