"""The demo's output: steps, checked statements, and a progress line on a terminal."""

import textwrap
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from rich.console import Console
from rich.table import Table
from rich.text import Text

from intertie.base.clock import SystemClock
from intertie.base.timeouts import scaled, slow_machine_remedy
from intertie.errors import Reason, error

WIDTH = 100
INDENT = " " * 10
POLL_S = scaled(0.4)
TIMEOUT_S = scaled(300)

T = TypeVar("T")


class Report:
    """Prints the demo. Stop `status` before the process exits, to restore the cursor."""

    def __init__(self) -> None:
        self._console = Console(highlight=False, markup=False, emoji=False)
        is_terminal = self._console.is_terminal
        self._console.width = min(self._console.width, WIDTH) if is_terminal else WIDTH
        self._clock = SystemClock()
        self._start_ns = self._clock.now().boot_ns
        self._progress = ""
        self.status = self._console.status("")

    def seconds(self) -> float:
        """Return the seconds since the demo started."""
        return (self._clock.now().boot_ns - self._start_ns) / 1e9

    def line(self, text: str = "", style: str = "") -> None:
        """Print a line without wrapping it, so that a command can be copied."""
        self._console.print(text, style=style, soft_wrap=True)

    def step(self, title: str) -> None:
        """Start a step."""
        self.line(title, "bold")

    def command(self, text: str) -> None:
        """Print a command that the demo is about to run."""
        self.line(f"{INDENT}$ {text}", "cyan")
        self.progress("running")

    def note(self, text: str) -> None:
        """Print an explanation, in several lines if it is long."""
        self.line(textwrap.fill(text, WIDTH, initial_indent=INDENT, subsequent_indent=INDENT))

    def table(self, *rows: Sequence[str]) -> None:
        """Print a table without titles."""
        table = Table(box=None, pad_edge=False, show_header=False, padding=(0, 1, 0, 0))
        for row in rows:
            table.add_row(*row)
        for segments in self._console.render_lines(table, pad=False):
            text = Text.assemble(INDENT, *((each.text, each.style or "") for each in segments))
            text.rstrip()
            self._console.print(text, soft_wrap=True)

    def check(self, condition: object, statement: str) -> None:
        """Print a statement if it is true, and end the demo otherwise."""
        if not condition:
            raise error(Reason.INTERNAL, f"This check of the demo failed: {statement}")
        elapsed = f"{self.seconds():4.0f}s "
        self._console.print(Text.assemble((elapsed, "dim"), ("ok  ", "green"), statement))

    def progress(self, text: str) -> None:
        """Replace the progress line."""
        self._progress = text
        self.status.update(Text(INDENT[2:] + text, no_wrap=True))

    def until(self, what: str, poll: Callable[[], T | None]) -> T:
        """Return the first result of `poll` that is not None.

        `poll` may show its own progress. The timeout counts from the last line that was new.
        """
        seen: set[str] = set()
        deadline = 0.0
        self.progress(f"waiting for {what}")
        while (result := poll()) is None:
            if self._progress not in seen:
                seen.add(self._progress)
                deadline = self.seconds() + TIMEOUT_S
            if self.seconds() > deadline:
                message = f"Waited {TIMEOUT_S}s for {what}. Last status: {self._progress}."
                raise error(Reason.DEADLINE_EXCEEDED, message, remedy=slow_machine_remedy())
            time.sleep(POLL_S)
        return result
