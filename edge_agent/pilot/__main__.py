"""Run a pilot: `python -m edge_agent.pilot [--config FILE] [--set KEY=VALUE]`.

`INTERTIE_PILOT_*` variables describe the job. The options are those of an ordinary agent.
"""

import os
import signal
import sys
from pathlib import Path

from intertie.base.interfaces import NS_PER_S

if __name__ == "__main__":
    # This process began as the job's script, whose `setup` has used a part of the wall time.
    start_ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
    started_ns = start_ticks * NS_PER_S // os.sysconf("SC_CLK_TCK")
    # The first process of a container ignores the signals that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    # uvloop starts helpers with fork(2), and gRPC's fork handlers often abort the child.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    # structlog imports rich if it can, which takes a tenth of the start. Logs here are JSON.
    sys.modules["rich"] = None  # type: ignore[assignment]  # None blocks the import
    from edge_agent.pilot.main import main
    from intertie.base.exit import exit_process

    exit_process(main(started_ns))
