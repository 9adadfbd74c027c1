"""Start the helper. It is executed by path with `python -I -S`; see `container/sharing.py`."""

import os
import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[2]))

    from edge_agent.sharing.main import main

    os._exit(main())  # Its threads may be waiting for a peer.
