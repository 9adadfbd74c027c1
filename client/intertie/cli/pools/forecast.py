"""`intertie pool forecast`."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_pool
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.formats.text import format_duration, format_percent
from intertie.model.forecast import Forecast
from intertie.sdk.protojson import json_of


def _number(value: float | None, digits: int = 1) -> str:
    return "" if value is None else f"{round(value, digits):g}"


def _forecast_text(forecast: Forecast) -> str:
    """Format the median and the range from the 10% to the 90% quantile."""
    if (q := forecast.quantiles) is None:
        return "not enough history"
    return f"{_number(q.median)} ({_number(q.low)} to {_number(q.high)})"


FORECASTS: View[Forecast] = View(
    "forecasts",
    (
        Column("SERIES", lambda f: f.name),
        Column("NOW", lambda f: f"{_number(f.current)} {f.unit}"),
        Column("CAPACITY", lambda f: _number(f.capacity or None)),
        Column("FORECAST (10% TO 90%)", _forecast_text),
        Column("MODEL", lambda f: f.model),
        Column("COVERAGE", lambda f: "" if f.coverage is None else format_percent(f.coverage)),
        Column("LOSS", lambda f: _number(f.loss_vs_persistence, 2)),
        Column("STEPS", lambda f: str(f.steps), wide=True),
    ),
    lambda f: f.name,
    json_of,
)


def forecast(
    ctx: typer.Context,
    nodes: Annotated[bool, typer.Option("--nodes", help="Show each node instead.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """Forecast the pool's load and the owner's demand, and show the past accuracy.

    Example: intertie pool forecast --nodes
    """
    found = call_api(open_pool(ctx), lambda client: client.list_forecasts(nodes=nodes))
    FORECASTS.print_list(found, output)
    if not found:
        print_notice(
            "No load has been sampled yet. To check for nodes, run: intertie pool node list"
        )
    elif output in (Format.TABLE, Format.WIDE):
        print_notice(
            f"A step is {format_duration(found[0].step_ms)}. COVERAGE is how often the 90% bound"
            " held. LOSS is below 1 if the forecast beats repeating the last value."
        )
