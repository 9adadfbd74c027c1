"""How an error is told on the terminal, and which exit code it gives."""

import traceback
from types import TracebackType

from intertie.cli.printing import notice
from intertie.errors import IntertieError, Reason


def tell(problem: IntertieError, context: str = "") -> int:
    """Print an error with its remedy to stderr; the exit code of the catalogue.

    Args:
        problem: the error.
        context: the context in use; who is denied is told which, and how to use another.
    """
    notice(f"error: {problem.message}")
    remedy = problem.remedy
    if context and problem.reason is Reason.PERMISSION_DENIED:
        remedy += (
            f" You use the context {context!r}: `intertie --context NAME ...` uses another"
            " (intertie context list)."
        )
    if remedy:
        notice(f"remedy: {remedy.strip()}")
    return problem.entry.exit


def tell_fault(kind: type[BaseException], problem: BaseException, _: TracebackType | None) -> None:
    """Print a fault of our own in one line, for `sys.excepthook`."""
    notice(f"error: a fault of intertie itself: {kind.__name__}: {problem}")
    notice("remedy: Run it again as `intertie --traceback ...` and report what it prints.")


def print_traceback(
    kind: type[BaseException], problem: BaseException, stack: TracebackType | None
) -> None:
    """Print a traceback with its messages escaped, for `sys.excepthook`."""
    notice("".join(traceback.format_exception(kind, problem, stack)).rstrip())
