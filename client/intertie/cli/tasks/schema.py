"""`intertie task schema`: the JSON Schemas of input files, for editors and validators."""

from typing import Annotated, Literal

import typer

from intertie.cli.options import Format, Output
from intertie.cli.printing import print_structured
from intertie.formats.taskschema import task_schema


def schema(
    kind: Annotated[
        Literal["task", "tariff", "policy"],
        typer.Argument(metavar="[KIND]", help="task, tariff or policy."),
    ] = "task",
    output: Output = Format.JSON,
) -> None:
    """Print the JSON Schema of task files, price lists or residency policies.

    Example: intertie task schema > task.schema.json
    """
    # The other `task` commands do not need these modules.
    from intertie.billing.pricing.prices import prices_schema
    from intertie.formats.policy_file import policy_schema

    schemas = {"task": task_schema, "tariff": prices_schema, "policy": policy_schema}
    print_structured(schemas[kind](), output)
