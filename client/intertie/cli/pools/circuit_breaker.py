"""`intertie region circuit-breaker ...` and `intertie pool node circuit-breaker ...`.

The circuit breaker pauses rescheduling when many regions or nodes become unreachable at once.
"""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_admin, open_pool
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, RelatedList, View
from intertie.formats.text import format_age, format_time_left
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.sdk.protojson import json_of

ReasonOption = Annotated[str, typer.Option("--reason", help="How you verified that they are down.")]

CIRCUIT_BREAKER: View[CircuitBreakerStatus] = View(
    "circuit_breakers",
    (
        Column("CIRCUIT BREAKER", lambda breaker: "TRIPPED" if breaker.is_open else "ok"),
        Column("DURATION", lambda breaker: format_age(breaker.since_ms)),
        Column("HELD", lambda breaker: str(breaker.held)),
        Column("UNREACHABLE", lambda breaker: ", ".join(breaker.unreachable)),
        Column("REASON", lambda breaker: breaker.reason),
        Column("RESUMES", lambda breaker: _resume_condition(breaker)),
    ),
    lambda breaker: "tripped" if breaker.is_open else "ok",
    json_of,
)

regions = typer.Typer(
    no_args_is_help=True,
    help="Acknowledge the circuit breaker. It pauses rescheduling when many "
    "regions become unreachable at once.",
)
nodes = typer.Typer(
    no_args_is_help=True,
    help="Acknowledge the circuit breaker. It pauses rescheduling when many "
    "nodes become unreachable at once.",
)


def if_tripped(breaker: CircuitBreakerStatus) -> RelatedList[CircuitBreakerStatus]:
    """Return the breaker for the list of regions or nodes, which shows it only while it is open."""
    tripped = [breaker] if breaker.is_open else []
    return RelatedList("Rescheduling is paused", CIRCUIT_BREAKER, tripped)


def _resume_condition(breaker: CircuitBreakerStatus) -> str:
    if not breaker.is_open:
        return ""
    gradually = (
        f"at 1% per second in {format_time_left(breaker.next_ms)}"
        if breaker.next_ms
        else "at 1% per second"
    )
    return f"when half have reconnected, after `circuit-breaker ack`, or {gradually}"


@regions.command("ack")
def ack_regions(ctx: typer.Context, reason: ReasonOption, output: Output = Format.TABLE) -> None:
    """Confirm that the unreachable regions are down, and resume rescheduling.

    Example: intertie region circuit-breaker ack --reason "the site has no power"
    """
    result = call_api(open_admin(ctx), lambda client: client.acknowledge_circuit_breaker(reason))
    CIRCUIT_BREAKER.print_one(result, output)


@nodes.command("ack")
def ack_nodes(ctx: typer.Context, reason: ReasonOption, output: Output = Format.TABLE) -> None:
    """Confirm that the unreachable nodes are down, and resume rescheduling.

    Example: intertie pool node circuit-breaker ack --reason "the rack has no power"
    """
    result = call_api(open_pool(ctx), lambda client: client.acknowledge_circuit_breaker(reason))
    CIRCUIT_BREAKER.print_one(result, output)
