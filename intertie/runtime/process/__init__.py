"""Startup and shutdown of a service process.

A service's `__main__` imports this package first. That stops structlog from importing rich, which
takes 3 MiB and is only used for coloured tracebacks.
"""

import sys

sys.modules.setdefault("rich", None)  # type: ignore[arg-type] # None is how an import is refused
