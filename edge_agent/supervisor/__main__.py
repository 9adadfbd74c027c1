"""Entry point. It is executed by path with `python -I -S`; `launch.py` explains why."""

import os
import sys

if __name__ == "__main__":
    # Append, so that the standard library takes precedence.
    here = os.path.abspath(__file__)
    sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(here))))

    from edge_agent.supervisor.main import main

    sys.exit(main(sys.argv[1:]))
