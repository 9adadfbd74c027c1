"""A user's program that submits a task every second, and records which tasks start.

Run it on a host of the test bed, with the host's address. It stops when the file `stop` exists.
Each task reports its start over TCP, so that count does not depend on Intertie's own records.

    acknowledged    the name of each task whose submission succeeded
    started         the name of a task, each time that its program started
"""

import itertools
import socket
import sys
import threading
import time
from pathlib import Path

from intertie import SyncClient, spec_from_dict
from intertie.base.clock import SystemIds
from intertie.errors import IntertieError

PORT = 9000


def append(file: str, line: str) -> None:
    with Path(file).open("a", encoding="utf-8") as stream:
        stream.write(f"{line}\n")


def record_starts(listener: socket.socket) -> None:
    while True:
        connection, _ = listener.accept()
        with connection, connection.makefile() as stream:
            append("started", stream.readline().strip())


def submit(client: SyncClient, name: str, script: str) -> None:
    """Repeat one request until it is acknowledged."""
    report = f"echo {name} > /dev/tcp/{sys.argv[1]}/{PORT}"
    spec = spec_from_dict(
        {
            "name": name,
            "labels": {"kind": name.partition("-")[0]},
            "run": {"command": ["bash", "-ec", f"{report}; {script}"]},
            "resources": {"cpu": 0.1, "memory": "64MiB", "disk": "64MiB"},
        }
    )
    request_id = SystemIds().uuid7()
    while True:
        try:
            client.create_task(spec, request_id=request_id)
        except IntertieError as failure:
            append("errors", f"{name}: {failure}")
            time.sleep(1)
        else:
            append("acknowledged", name)
            return


def main() -> None:
    listener = socket.create_server(("", PORT))
    threading.Thread(target=record_starts, args=(listener,), daemon=True).start()
    with SyncClient.from_context() as client:
        submit(client, "long", "exec sleep 3600")
        for number in itertools.count():
            if Path("stop").exists():
                break
            submit(client, f"short-{number}", "sleep 0.2")
            time.sleep(1)
    print("stopped submitting", flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    main()
