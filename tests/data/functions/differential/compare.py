"""Run each case in the way that `$WAY` names, and write the outcomes to `outcomes.json`."""

import asyncio
import inspect
import json
import os
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import intertie

OPTIONS = json.loads(Path("options.json").read_text())
_shared = intertie.function(len, **OPTIONS)
_cases = {}


def remote(function):
    """Decorate a function. All share one worker, which saves a second for each case."""
    decorated = intertie.function(function, **OPTIONS)
    decorated._pool = getattr(_shared, "_pool", None)
    return decorated


def case(function):
    """Compare one call without arguments."""
    decorated = remote(function)
    _cases[function.__name__] = lambda way: getattr(decorated, way)()
    return decorated


def scenario(function):
    """Compare what a caller sees that uses the method "local" or "remote"."""
    _cases[function.__name__] = function
    return function


def describe(value):
    library = type(value).__module__.partition(".")[0]
    if inspect.iscoroutine(value):
        return describe(asyncio.run(value))
    if isinstance(value, Iterator):
        items = []
        try:
            while True:
                items.append(describe(next(value)))
        except Exception as end:  # noqa: BLE001 - it is compared
            return [items, repr(end)]
    if type(value) is list:
        return [describe(item) for item in value]
    if library == "PIL":
        return repr((value.mode, value.size, value.tobytes(), value.getpalette(), value.info))
    if library == "pandas" and hasattr(value, "axes"):
        return repr((value, value.dtypes, value.axes, value.attrs, value.to_dict()))
    if library == "pyarrow":
        return repr((type(value), str(value), value.to_pylist()))
    return repr((type(value), value))


def outcome(run, way):
    try:
        return describe(run(way))
    except Exception as exc:  # noqa: BLE001 - it is compared
        traceback.print_exc()
        return f"raised {exc!r}"


def main():
    with ThreadPoolExecutor(1) as thread:  # A notebook's own thread cannot call `asyncio.run`.
        way = os.environ["WAY"]
        outcomes = {name: thread.submit(outcome, run, way).result() for name, run in _cases.items()}
    _shared.close()
    Path("outcomes.json").write_text(json.dumps(outcomes))
