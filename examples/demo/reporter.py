"""Console output of the demo: headings, status lines, tables and checks."""

import sys
from collections.abc import Sequence

from rich.console import Console
from rich.markup import escape

from intertie.cli.printing import print_table
from intertie.clock import SystemClock
from intertie.errors import Reason, error

WIDTH = 160
"""Output width when stdout is not a terminal."""


def is_tty() -> bool:
    """Return whether stdout is a terminal."""
    return sys.stdout.isatty()


class Reporter:
    """Prints the demo's progress with the elapsed time, and counts passed checks."""

    def __init__(self) -> None:
        self.console = Console(highlight=False, soft_wrap=True, width=None if is_tty() else WIDTH)
        self._clock = SystemClock()
        self._start_ns = self._clock.now().boot_ns
        self.checks = 0

    def seconds(self) -> float:
        """Return the seconds since the demo started."""
        return (self._clock.now().boot_ns - self._start_ns) / 1e9

    def utc_ms(self) -> int:
        """Return the current UTC time in milliseconds, for comparison with service timestamps."""
        return self._clock.now().utc_ms

    def heading(self, text: str) -> None:
        """Print the heading of a step."""
        self.console.print(f"\n[bold]{text}[/bold]")

    def info(self, text: str) -> None:
        """Print a status line with the elapsed time."""
        self.console.print(f"[dim]{self.seconds():6.1f} s[/dim]  {text}")

    def command(self, text: str) -> None:
        """Print the CLI command that is equivalent to the current action."""
        self.console.print(f"          [dim]$ {text}[/dim]")

    def output(self, text: str) -> None:
        """Print a command's output unchanged."""
        self.console.print(text, markup=False)

    def table(self, columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        """Print a table."""
        print_table(columns, [[str(cell) for cell in row] for row in rows])

    def check(self, condition: object, text: str) -> None:
        """Print a passed check, or end the demo with an error if it failed."""
        if not condition:
            raise error(Reason.INTERNAL, f"Demo check failed: {text}.")
        self.checks += 1
        self.info(f"[green]ok[/green]  {escape(text)}")
