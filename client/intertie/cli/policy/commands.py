"""`intertie admin policy get|set|test|history`: the residency policy of the federation."""

from pathlib import Path
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.clients import open_policy, run
from intertie.cli.gate import GatedChange
from intertie.cli.options import AuditReason, DryRun, Force, Format, Output, Rehearse
from intertie.cli.printing import (
    Column,
    View,
    print_document,
    print_lines,
    print_notice,
    print_structured,
)
from intertie.formats.policy_file import (
    CaseResult,
    dump_policy,
    evaluate_cases,
    load_cases,
    load_policy,
)
from intertie.formats.text import format_time
from intertie.rules.residency import day_of
from intertie.sdk.policy.client import PolicyClient, PolicyVersion
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Show, set and test the residency policy.")

_CASE_RESULTS: View[CaseResult] = View(
    "cases",
    (
        Column("CASE", lambda result: str(result.number)),
        Column("NAME", lambda result: result.case.name),
        Column("PLACEMENT OR TRANSFER", lambda result: _where(result)),
        Column("EXPECTED", lambda result: result.case.expect),
        Column("VERDICT", lambda result: _verdict(result)),
        Column("PASSED", lambda result: "yes" if result.passed else "no"),
        Column("RULE", lambda result: result.ruling.rule),
        Column("REASON", lambda result: result.ruling.reason, wide=True),
    ),
    lambda result: str(result.number),
    lambda result: {
        "case": result.number,
        "name": result.case.name,
        "expected": result.case.expect,
        "verdict": _verdict(result),
        "passed": result.passed,
        "rule": result.ruling.rule,
        "reason": result.ruling.reason,
    },
)


_VERSIONS: View[PolicyVersion] = View(
    "policies",
    (
        Column("REVISION", lambda version: str(version.revision)),
        Column("SHA256", lambda version: version.sha256),
        Column("SET", lambda version: format_time(version.created_ms)),
        Column("BY", lambda version: version.creator),
        Column("REASON", lambda version: version.reason),
    ),
    lambda version: version.sha256,
    json_of,
)


def _where(result: CaseResult) -> str:
    case = result.case
    if not case.place:
        return f"{case.source} -> {case.to}"
    return f"{case.source} => {case.place}" if case.source else case.place


def _verdict(result: CaseResult) -> str:
    return _format_verdict(result.ruling.allowed)


def _format_verdict(allowed: bool) -> str:
    return "allowed" if allowed else "refused"


@app.command()
def get(
    ctx: typer.Context,
    sha256: Annotated[
        str,
        typer.Argument(
            metavar="[SHA256]", help="Digest of a version. Default: the current version."
        ),
    ] = "",
    output: Output = Format.YAML,
) -> None:
    """Print the policy in the format of `admin policy set`. -o json adds its author and etag.

    Example: intertie admin policy get > policy.yaml
    """

    async def call(client: PolicyClient) -> PolicyVersion:
        async with client:
            return await client.get(sha256)

    version = run(call(open_policy(ctx)))
    if output is Format.JSON:
        fields = json_of(version)
        fields.pop("body", None)
        print_structured(fields | {"policy": version.policy.to_fields()}, output)
    elif output is Format.NAME:
        print_lines([version.sha256])
    else:
        print_notice(f"revision {version.revision}, sha256 {version.sha256}")
        print_document(dump_policy(version.policy))


@app.command("set")
def replace(
    ctx: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A policy file.")],
    reason: AuditReason,
    etag: Annotated[
        str, typer.Option("--etag", help="Fail unless the current version has this etag.")
    ] = "",
    rehearse: Rehearse = False,
    force: Force = None,
    dry_run: DryRun = False,
    output: Output = Format.TABLE,
) -> None:
    """Replace the residency policy. For administrators.

    Example: intertie admin policy set policy.yaml --rehearse --reason "new transfer rule"
    """
    policy, gated = load_policy(file), GatedChange(ctx, output, rehearse, force, dry_run)

    async def change(client: PolicyClient) -> PolicyVersion:
        async with client:
            current_etag = etag or (await client.get()).etag
            return await gated.run(
                client.set(policy, etag=current_etag, reason=reason, gate=gated.gate)
            )

    version = run(change(open_policy(ctx)))
    gated.view(_VERSIONS).print_one(version, output)


@app.command()
def history(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the versions of the policy, newest first.

    Example: intertie admin policy history
    """

    async def call(client: PolicyClient) -> list[PolicyVersion]:
        async with client:
            return [version async for version in client.history()]

    _VERSIONS.print_list(run(call(open_policy(ctx))), output)


@app.command("test")
def run_cases(
    cases: Annotated[Path, typer.Argument(metavar="CASES", help="A file of test cases.")],
    policy: Annotated[Path, typer.Option("--policy", metavar="FILE", help="A policy file.")],
    output: Output = Format.TABLE,
) -> None:
    """Run test cases against a policy file, offline. Exits with 1 if a case fails.

    Example: intertie admin policy test examples/policy-cases.yaml --policy examples/policy.yaml
    """
    today = day_of(SystemClock().now().utc_ms)
    results = evaluate_cases(load_policy(policy), load_cases(cases), today)
    _CASE_RESULTS.print_list(results, output)
    failed = sum(not item.passed for item in results)
    print_notice(f"{len(results) - failed} of {len(results)} cases passed.")
    if failed:
        for item in results:
            if not item.passed:
                print_notice(f"case {item.number}: {item.ruling.rule}: {item.ruling.reason}")
        raise typer.Exit(1)
