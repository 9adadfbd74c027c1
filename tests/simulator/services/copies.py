"""A simulated holder of copies. It replaces `regional.adapters.copies.receiver`.

A copy takes time, and succeeds only if its source can be read and has the item.
"""

from collections.abc import Callable

from intertie.base.values import changed
from intertie.errors import Reason
from regional.adapters.copies.rows import copy_name
from regional.domain.rows import PAUSE, SINGLETON_KEY
from regional.domain.runs.restore_status import brings_data, paused_status
from serverlib.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy
from tests.simulator.engine.history import ItemName
from tests.simulator.engine.host import Host
from tests.simulator.services.files import (
    SimulatedFiles,
    payload_item,
    results_item,
    snapshot_item,
)

MAX_COPY_MS = 3_000
"""A copy often takes longer than the interval between two snapshots."""
_FAULTS = (Reason.STORE_UNAVAILABLE, Reason.NOT_FOUND, Reason.DIGEST_MISMATCH)


class SimulatedHolder:
    """Answers the federation's requests. `source` returns a region's files if they can be read.

    Attributes:
        failure_rate: The probability that a transfer fails although its source is intact, or hangs.
        is_full: Whether it refuses new data.
    """

    def __init__(
        self,
        host: Host,
        files: SimulatedFiles,
        source: Callable[[str], SimulatedFiles | None],
        send: Callable[[CopyStatus], None],
    ) -> None:
        self.failure_rate = 0.0
        self.is_full = False
        self._host = host
        self._files = files
        self._source = source
        self._send = send
        self._running: dict[tuple[str, str, str], CopyRequest | ReleaseCopy] = {}

    def stop(self) -> None:
        """Drop the unfinished requests, because the session has ended."""
        self._running.clear()

    def serve(self, request: CopyRequest | ReleaseCopy) -> None:
        """Start a request. It replaces one for the same copy."""
        if brings_data(request) and self._host.disk.get(PAUSE, SINGLETON_KEY):
            self._send(paused_status(request))
            return
        self._running[_key(request)] = request
        leased = frozenset[ItemName]()
        max_ms = 20
        if isinstance(request, CopyRequest):
            max_ms = MAX_COPY_MS
            source = self._source(request.source.region)
            leased = source.items_of(request.source.task) if source else leased
        self._host.call_later(max_ms * self._host.rng.random(), self._finish, request, leased)

    def _finish(self, request: CopyRequest | ReleaseCopy, leased: frozenset[ItemName]) -> None:
        """`leased` is what the source had at the start. It keeps that for its reader."""
        if self._running.get(_key(request)) is not request:
            return
        del self._running[_key(request)]
        if self._host.rng.random() < self.failure_rate / 5:
            return
        status = CopyStatus(id=request.id, done=True)
        if isinstance(request, ReleaseCopy):
            self._release(request)
        elif error := self._prove(request) if request.proof_only else self._copy(request, leased):
            status = changed(status, error=error, message=f"it failed with {error}")
        else:
            is_whole = self._files.items_of(request.task).issuperset(_items(request))
            status = changed(status, proof=request.proof_for, lacks_previous=not is_whole)
        self._send(status)

    def _release(self, request: ReleaseCopy) -> None:
        if request.when_full:
            self._files.make_spare(request.task, _reference(request))
        else:
            self._files.put(request.task, _reference(request), ())

    def _prove(self, request: CopyRequest) -> str:
        task, item = request.source.task, _items(request)[0]
        if item in self._files.items_of(task):
            return ""
        is_checkpoint = request.snapshots and not request.is_last_disk
        is_known = is_checkpoint or (task, item) in self._files.damaged
        return Reason.DIGEST_MISMATCH if is_known else Reason.NOT_FOUND

    def _copy(self, request: CopyRequest, leased: frozenset[ItemName]) -> str:
        """Fetch or confirm a copy. Return the reason of a failure, or ""."""
        name = _reference(request)
        old = self._files.get(request.task, name)
        kept = {snapshot_item(request.keep)} if request.keep else set()
        if not kept <= old or (request.check_only and not old):
            return COPY_MISSING
        wanted = _items(request)
        if request.check_only or not wanted:
            self._files.put(request.task, name, old)
            return ""
        if (source := self._source(request.source.region)) is None:
            return Reason.REGION_UNREACHABLE
        if self._host.rng.random() < self.failure_rate:
            return self._host.rng.choice(_FAULTS)
        here = self._files.items_of(request.task)
        available = here | leased | source.items_of(request.source.task)
        if wanted[0] not in available:
            return Reason.NOT_FOUND
        if self.is_full and wanted[0] not in here:
            return Reason.QUOTA_EXCEEDED
        fetched = available.intersection(wanted)
        self._files.damaged -= {(request.task, item) for item in fetched}
        self._files.put(request.task, name, kept | fetched)
        return ""


def _items(request: CopyRequest) -> list[ItemName]:
    """Return the items of a request. Only the first one is required."""
    if request.payload:
        return [payload_item(request.payload)]
    if request.run:
        return [results_item(request.run)]
    return [snapshot_item(snapshot) for snapshot in request.snapshots]


def _reference(request: CopyRequest | ReleaseCopy) -> str:
    if isinstance(request, CopyRequest) and (request.payload or request.is_last_disk):
        return str(_items(request)[0])
    return copy_name(request.run)


def _key(request: CopyRequest | ReleaseCopy) -> tuple[str, str, str]:
    """Several holders may wait for the source's proofs of the same data."""
    holder = request.proof_for if isinstance(request, CopyRequest) and request.proof_only else ""
    return request.task, _reference(request), holder
