"""The programs of `bench.consortium`: `train|infer INPUT SEED STEPS STEP_S`, or `serve`.

A step sleeps instead of using a device. A skipped or repeated step changes the result.
"""

import hashlib
import http.server
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

SAVE_EVERY = 10
WEIGHTS_BYTES = int(os.environ.get("WEIGHTS_BYTES") or 1 << 20)
"""The size of a save. It does not change the result."""
USE_FILES = b"f" * 64
"""Sent instead of a state: the other rank finds the state in the shared checkpoint directory."""


def digest(data: bytes) -> bytes:
    """Return 64 hexadecimal digits."""
    return hashlib.sha256(data).hexdigest().encode()


def paced(steps: range, step_s: float) -> Iterator[int]:
    """Yield each step after its duration. Exit between two steps after SIGTERM."""
    print("starts at step", steps.start, flush=True)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    for step in steps:
        time.sleep(step_s)
        if signal.SIGTERM in signal.sigpending():
            sys.exit(128 + signal.SIGTERM)
        yield step


def assist() -> None:
    """As the second rank of a gang, compute each step for the first."""
    address = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
    while (peer := socket.socket()).connect_ex(address):
        time.sleep(1)
    while (state := receive(peer)) != bytes(64):
        if state == USE_FILES:
            directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
            with (directory / "last.pt").open("rb") as file:
                saved = file.read(100).split(b" ")[1]
            (directory / "answer").write_bytes(digest(saved))
            peer.sendall(USE_FILES)
        else:
            peer.sendall(digest(state))


def ask(peer: socket.socket, state: bytes, *, is_saved: bool) -> bytes:
    """Let the second rank compute a step. After a save, a stale shared file changes the result."""
    peer.sendall(USE_FILES if is_saved else state)
    answer = receive(peer)
    if is_saved:
        return Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "answer").read_bytes()
    return answer


def receive(peer: socket.socket) -> bytes:
    """Read one state from the other rank."""
    state = peer.recv(64, socket.MSG_WAITALL)
    if len(state) < 64:
        raise ConnectionResetError("Connection reset by peer")
    return state


def train(state: bytes, steps: int, step_s: float, result: Path) -> None:
    """Hash a state repeatedly, and resume from a checkpoint."""
    path = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "last.pt")
    done = 0
    if path.exists():
        number, state, weights = path.read_bytes().split(b" ", 2)
        assert weights == hashlib.shake_128(state).digest(WEIGHTS_BYTES), "damaged checkpoint"
        done = int(number)

    def save() -> None:
        weights = hashlib.shake_128(state).digest(WEIGHTS_BYTES)
        path.with_suffix(".tmp").write_bytes(b"%d %b %b" % (done, state, weights))
        path.with_suffix(".tmp").replace(path)

    peer = None
    if os.environ.get("INTERTIE_NODES") == "2":
        peer, _ = socket.create_server(("", int(os.environ["MASTER_PORT"]))).accept()
    try:
        for step in paced(range(done, steps), step_s):
            is_saved = step > 0 and step % SAVE_EVERY == 0
            state = ask(peer, state, is_saved=is_saved) if peer else digest(state)
            done = step + 1
            if done % SAVE_EVERY == 0:
                save()
    finally:
        save()
    result.write_bytes(state + b"\n")
    if peer:
        peer.sendall(bytes(64))


def infer(model: bytes, steps: int, step_s: float, result: Path) -> None:
    """Append a row in each step, and resume after the last complete row of the output."""
    with result.open("ab") as rows:
        saved = result.read_bytes()
        rows.truncate(saved.rfind(b"\n") + 1)
        for step in paced(range(saved.count(b"\n"), steps), step_s):
            rows.write(digest(b"%b %d" % (model, step)) + b"\n")
            rows.flush()


class DigestHandler(http.server.BaseHTTPRequestHandler):
    """The service."""

    def do_GET(self) -> None:
        """Answer with the digest of the path."""
        self.send_response(200)
        self.send_header("Content-Length", "64")
        self.end_headers()
        self.wfile.write(digest(self.path.encode()))


def main() -> None:
    """Run the program that the arguments name."""
    if sys.argv[1] == "serve":
        address = ("127.0.0.1", int(os.environ["PORT"]))
        http.server.ThreadingHTTPServer(address, DigestHandler).serve_forever()
    elif os.environ.get("INTERTIE_NODE_RANK") == "1":
        assist()
    else:
        mode, source, seed, steps, step_s = sys.argv[1:]
        index = os.environ.get("INTERTIE_ARRAY_INDEX") or "0"
        state = digest(Path(source).read_bytes() + f"{seed} {index}".encode())
        program = train if mode == "train" else infer
        program(state, int(steps), float(step_s), Path(os.environ["INTERTIE_OUTPUT_DIR"], "result"))


if __name__ == "__main__":
    main()
