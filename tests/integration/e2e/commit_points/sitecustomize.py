"""Loaded by Python itself in services whose PYTHONPATH names this directory: see `striking`.

Wraps the commit of the process's own store, and has an agent start its supervisor through
`supervisor.py`.
"""

import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from striking import Striker  # type: ignore[import-not-found] # beside this file, at run time only

DIRECTORY = os.environ.get("INTERTIE_COMMIT_POINTS", "")


def wrap(store: Any, striker: Striker) -> None:
    """Let the striker look at each commit of a class of stores."""
    commit: Callable[..., Any] = store.commit

    async def watched(self: Any, commits: Sequence[Any]) -> None:
        striker.before()
        await commit(self, commits)
        striker.after()

    store.commit = watched


def install(module: str) -> None:
    """For the service that `python -m module` is about to run."""
    striker = Striker(Path(DIRECTORY, Path.cwd().name))
    if module in {"federation", "regional"}:
        from intertie.store.sql.store import SqliteStore

        wrap(SqliteStore, striker)
    elif module == "edge_agent":
        from edge_agent.supervisor import launch
        from intertie.store.journal import JournalStore

        wrap(JournalStore, striker)
        command = launch.command

        def watched(*arguments: Any, **options: Any) -> list[str]:
            argv = command(*arguments, **options)
            program = argv.index(next(word for word in argv if word.endswith("__main__.py")))
            wrapper = str(Path(__file__).with_name("supervisor.py"))
            point = str(Path(DIRECTORY, f"{Path.cwd().name}.supervisor"))
            return [*argv[:program], wrapper, argv[program], point, *argv[program + 1 :]]

        launch.command = watched


if DIRECTORY and "-m" in sys.orig_argv:
    install(sys.orig_argv[sys.orig_argv.index("-m") + 1])
