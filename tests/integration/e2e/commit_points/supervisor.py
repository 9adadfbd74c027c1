"""The supervisor, ended at one of its commits: `python -I -S supervisor.py PROGRAM POINT STATE_DIR
...`.

A commit of the supervisor is one write of its journal.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    program, point, *arguments = sys.argv[1:]
    sys.path += [str(Path(__file__).parent), str(Path(program).parents[2])]

    from striking import Striker  # type: ignore[import-not-found] # beside this file

    from edge_agent.supervisor.disk.journal import Journal
    from edge_agent.supervisor.main import main

    striker = Striker(Path(point))
    write = Journal.write

    def watched(self: Journal, *, durable: bool) -> None:
        striker.before()
        write(self, durable=durable)
        striker.after()

    Journal.write = watched  # type: ignore[method-assign] # this is how the process is watched
    sys.exit(main(arguments))
