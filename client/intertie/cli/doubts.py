"""Ask about the names in a change that match nothing (`intertie.sdk.unmatched`)."""

from collections.abc import Sequence

from intertie.cli.options import confirm
from intertie.cli.printing import print_notice


def confirm_doubts(doubts: Sequence[str], question: str, *, yes: bool) -> None:
    """Print each doubt as a warning. If there is one, ask as `confirm` does."""
    for doubt in doubts:
        print_notice(f"warning: {doubt}")
    if doubts:
        confirm(question, yes=yes)
