"""Let a run use only the blobs whose content it has, and not all those of its project (ADR 45)."""

from collections import OrderedDict
from collections.abc import Iterable

from serverlib.rpc.call import calling_run

MAX_REMEMBERED = 200_000


class RunUploads:
    """The latest uploads by task, in memory. After a restart, a client uploads its files again."""

    def __init__(self) -> None:
        self._uploads: OrderedDict[tuple[str, str], None] = OrderedDict()

    def record(self, sha256: str) -> None:
        """Remember that the caller has sent a whole blob, if the caller is a run."""
        if run := calling_run():
            self._uploads[run.task, sha256] = None
            if len(self._uploads) > MAX_REMEMBERED:
                self._uploads.popitem(last=False)

    def hidden(self, digests: Iterable[str]) -> frozenset[str]:
        """Return the digests that the caller has not sent, if the caller is a run."""
        run = calling_run()
        return frozenset(d for d in digests if run and (run.task, d) not in self._uploads)
