"""Pass this process's arguments and streams to the server, and exit as its command does."""

import marshal
import os
import socket
import sys

with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
    connection.connect(sys.argv[1])
    request = marshal.dumps((sys.argv[2:], dict(os.environ)))
    socket.send_fds(connection, [request], [0, 1, 2, os.open(".", os.O_PATH)])
    sys.exit(int(connection.recv(16)))
