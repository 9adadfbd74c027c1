"""The helper that shares directories of rank 0 with the other ranks (ADR 56).

It runs beside each rank, in a container with the run's user and limits and without a network. It
starts the stock programs sftp-server and sshfs, and connects them by TLS over sockets that the
launcher passes in. It imports no third-party package, because its memory counts towards the run's.
"""
