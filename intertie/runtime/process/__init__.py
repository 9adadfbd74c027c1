"""How a service's process begins, runs and ends; the same for all services.

Imported first by a service's `__main__`: from then on structlog does without rich, which it would
load for coloured tracebacks, 3 MiB that no service needs.
"""

import sys

sys.modules.setdefault("rich", None)  # type: ignore[arg-type] # None is how an import is refused
