"""`intertie schema ...`: JSON Schemas, for editors and validators."""

import typer

from intertie.billing.prices import prices_schema
from intertie.cli.options import Format
from intertie.cli.printing import print_structured
from intertie.sdk.policy.file import policy_schema
from intertie.sdk.taskschema import task_schema

app = typer.Typer(no_args_is_help=True, help="Print JSON Schemas.")


@app.command()
def task() -> None:
    """Print the JSON Schema of task files."""
    print_structured(task_schema(), Format.JSON)


@app.command()
def prices() -> None:
    """Print the JSON Schema of price lists."""
    print_structured(prices_schema(), Format.JSON)


@app.command()
def policy() -> None:
    """Print the JSON Schema of residency policies."""
    print_structured(policy_schema(), Format.JSON)
