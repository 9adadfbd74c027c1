"""The helper that shares directories of rank 0 with the other ranks (ADR 56).

It runs beside each rank, in a container with the run's user and limits and without a network. It
starts the stock programs sftp-server and sshfs, and connects them by TLS over sockets that the
launcher passes in. It imports no third-party package, because its memory counts towards the run's.

    another rank   kernel - `mount_filter` - sshfs - `relay`
                                 | calls              | TLS
    rank 0                  `open_files`   ------  `relay` - sftp-server

SFTP has no locks, inode numbers or large atomic appends. The filter gets those from rank 0's
helper, with the calls of `packets`.
"""
