"""Use containers without the supervisor. It is executed by path with `python -I -S`.

    run FD                               run the request in FD as a staging helper, and wait
    enter STATE_DIR CRUN TTY COMMAND...  run a command in a running container; TTY is 0 or 1
    sockets STATE_DIR                    send sockets of a container's network over standard input
    firewall STATE_DIR COMMANDS          run commands of nft(8) in a container's network
    probe VETH_SPEC                      check that the host forwards the packets of a sandbox
    fuse DIRECTORY                       check that FUSE can be mounted in a private namespace
    restore IP                           undo the changes to the host's forwarding, if it is unused

The exit status is the command's, 128 plus its signal, or 125 if it could not be started.
`limited_helper.py` has further statuses of `run`.
"""

import os
import sys

if __name__ == "__main__":
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))

    from edge_agent.supervisor.container.standalone import main

    sys.exit(main(sys.argv[1:]))
