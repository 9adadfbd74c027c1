"""The process that renews a development cluster's certificates before they expire.

`intertie dev up` runs it as `python -m devcluster.renewal STATE_DIR`. Servers and channels
reload the new files without interruption.
"""

import random
import signal
import sys
import threading
from pathlib import Path

import structlog

from devcluster.identities import renew
from devcluster.layout import Layout
from intertie.base import logs
from intertie.base.clock import SystemClock

INTERVAL_S = 60.0


def main() -> None:
    """Check once a minute until SIGTERM or SIGINT."""
    clock = SystemClock()
    logs.set_up(clock, service="renewal")
    layout = Layout.at(Path(sys.argv[1]))
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    log = structlog.get_logger(__name__)
    while not stop.wait(INTERVAL_S):
        renewed = renew(layout, layout.load(), clock, random.Random())
        if renewed:
            log.info("renewed identities", directories=renewed)


if __name__ == "__main__":
    main()
