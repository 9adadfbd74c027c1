"""Ask about the names in a change that match nothing (`intertie.sdk.unmatched`)."""

from collections.abc import Sequence

from intertie.cli.options import confirm
from intertie.cli.printing import print_notice


def confirm_warnings(warnings: Sequence[str], question: str, *, yes: bool) -> None:
    """Print each warning. If there is one, ask as `confirm` does."""
    for warning in warnings:
        print_notice(f"warning: {warning}")
    if warnings:
        confirm(question, yes=yes)
