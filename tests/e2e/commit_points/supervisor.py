"""Run the supervisor with a crash point around each write of its journal.

Usage: `python -I -S supervisor.py PROGRAM POINT STATE_DIR ...`
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    program, point, *arguments = sys.argv[1:]
    sys.path += [str(Path(__file__).parent), str(Path(program).parents[2])]

    from crash_point import CrashPoint  # type: ignore[import-not-found] # beside this file

    from edge_agent.supervisor.disk.journal import Journal
    from edge_agent.supervisor.main import main

    crash_point = CrashPoint(Path(point))
    write = Journal.write

    def wrapper(self: Journal, *, durable: bool) -> None:
        crash_point.before()
        write(self, durable=durable)
        crash_point.after()

    Journal.write = wrapper  # type: ignore[method-assign] # installs the crash point
    sys.exit(main(arguments))
