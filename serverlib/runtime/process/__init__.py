"""Startup and shutdown of a service process.

A service's `__main__` imports this package first. It imports structlog while rich is hidden,
because structlog would load rich, which takes 3 MiB and is only used for coloured tracebacks.
"""

import gc
import importlib
import sys

from intertie.base.garbage_collection import YOUNG_OBJECTS

gc.set_threshold(YOUNG_OBJECTS)  # The imports that follow create many objects and no garbage.

if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment] # None makes an import fail
    importlib.import_module("structlog")
    del sys.modules["rich"]
