"""Show the output of `run.build` while it runs. The script can print anything, without an end."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from edge_agent.node_disk.steps import StagingContext
from edge_agent.supervisor.logs import LogWriter
from edge_agent.supervisor.masking import Masker

_TAIL_BYTES = 1_200
_MAX_LINE_CHARS = 160


class BuildLogs:
    """The logs of the runs that wait for builds. `cap_bytes` is the size limit of a log."""

    def __init__(self, cap_bytes: int) -> None:
        self._cap_bytes = cap_bytes
        self._keys: dict[LogWriter, str] = {}

    @contextmanager
    def following(self, key: str, run: StagingContext) -> Iterator[None]:
        """Copy the output of a build to a run's standard error, whichever run has started it."""
        log = LogWriter(run.directories.log("stderr"), self._cap_bytes, resume=True)
        self._keys[log] = key
        try:
            yield
        finally:
            del self._keys[log]
            log.close()

    def write(self, key: str, data: bytes) -> None:
        """Take the next bytes of a build."""
        for log, followed in self._keys.items():
            if followed == key:
                log.write(data)


class LayerOutput:
    """The output of one script, without the values of the run's secrets."""

    def __init__(self, secrets: Iterable[str], log: Callable[[bytes], None]) -> None:
        self._masker = Masker(secrets)
        self._log = log
        self._tail = b""

    def write(self, data: bytes, *, final: bool = False) -> None:
        """Take the next bytes."""
        masked = self._masker.feed(data, final=final)
        self._log(masked)
        self._tail = (self._tail + masked)[-_TAIL_BYTES:]

    def warn(self, text: str) -> None:
        """Add a line of the node."""
        self.write(f"run.build: warning: {text}\n".encode())

    def last(self) -> str:
        """Return the last line, for the run's progress."""
        lines = self._tail.decode(errors="replace").strip().splitlines()
        return lines[-1][:_MAX_LINE_CHARS] if lines else ""

    def tail(self) -> str:
        """Return the last lines, to be appended to an error message."""
        text = self._tail.decode(errors="replace").strip()
        return text and f"\n{text}"

    def close(self) -> None:
        """End the output."""
        self.write(b"", final=True)
