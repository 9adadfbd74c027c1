"""Track the requests that destinations are working on. They are kept in memory only.

A transfer keeps its snapshot until it ends, also across disconnects. Otherwise a task that saves
faster than its snapshots can be copied would never get a copy.

A handover does not rely on what the destination reports. Its request then goes to the source, which
must compute the same proof from its own data, or confirm that the data is missing or damaged.
"""

from dataclasses import dataclass
from itertools import count

from federation.domain.copies.snapshots import SnapshotLocation
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.names import project_of
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.units import format_millis
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy

MAX_PER_DESTINATION = 16
"""How many copies a destination makes at once. One project can have half of them."""
BAD_DATA = (Reason.NOT_FOUND, Reason.DIGEST_MISMATCH)
BACKOFF_NS = 120_000 * NS_PER_MS
"""How long a destination is not asked again after a failure."""
RESEND_NS = 5_000 * NS_PER_MS
MAX_STALL_NS = 300_000 * NS_PER_MS
"""A transfer fails after this long without progress."""


@dataclass(slots=True, eq=False)
class CopyTransfer:
    """A request to `destination` for `task`, a task's ID or a secret's key. Times are boot_ns.

    `source` is set if it copies a checkpoint, and `item` for any other data of a task.
    `session` is the one that the request was sent on,
    or 0 while it waits until `resend_ns`. `claim` is the destination's result, while the source
    checks it. `checked_bytes` is the progress of that check.
    """

    task: str
    destination: str
    request: CopyRequest | ReleaseCopy
    source: SnapshotLocation | None
    item: StoredItem | None
    progress_ns: int
    copied_bytes: int = 0
    session: int = 0
    resend_ns: int = 0
    last_error: str = ""
    claim: CopyStatus | None = None
    checked_bytes: int = 0

    @property
    def is_handover(self) -> bool:
        """Whether the source is leaving, and checks the result."""
        return isinstance(self.request, CopyRequest) and bool(self.request.proof_for)

    @property
    def kind(self) -> ItemKind:
        """What a transfer for a task is about."""
        return self.item.kind if self.item is not None else ItemKind.CHECKPOINT

    def replace_source(self, regions: tuple[str, ...]) -> tuple[str, ...]:
        """Return `regions` with the destination of a finished handover instead of its source."""
        return tuple(dict.fromkeys(self.destination if r == self.recipient else r for r in regions))

    @property
    def recipient(self) -> str:
        """The region whose answer is awaited."""
        if isinstance(self.request, CopyRequest) and self.claim is not None:
            return self.request.source.region
        return self.destination

    def result(self, status: CopyStatus) -> CopyStatus:
        """Return the result of the transfer, given the last status of the recipient."""
        claim = self.claim
        if claim is None or status.error in BAD_DATA:
            return status
        if status.error:
            message = f"{self.recipient} could not check the copy ({status.error})"
        elif claim.error:
            message = f"it reports missing or damaged data, but {self.recipient} has all of it"
        elif not status.proof or claim.proof != status.proof:
            message = f"it reports a complete copy, but its proof differs from {self.recipient}'s"
        else:
            return claim
        return changed(claim, error="UNPROVEN", message=message)

    @property
    def deadline(self) -> int:
        """When the transfer must be looked at again."""
        return self.resend_ns or self.progress_ns + MAX_STALL_NS


class CopyTransfers:
    """The open transfers, by destination and by task. Nothing is sent while `is_paused`."""

    def __init__(self, effects: EffectBuffer, fleet: Fleet) -> None:
        self._effects = effects
        self._fleet = fleet
        self.is_paused = False
        self._ids = count(1)
        self._by_destination: dict[str, dict[int, CopyTransfer]] = {}
        self._by_id: dict[int, CopyTransfer] = {}
        self._by_task: dict[str, list[CopyTransfer]] = {}

    def of_task(self, task_id: str) -> list[CopyTransfer]:
        """Return the transfers of a task."""
        return list(self._by_task.get(task_id, ()))

    def has_capacity(self, destination: str, project: str, is_spare: bool = False) -> bool:
        """Return whether a destination can take another request of a project.

        `is_spare` is for outputs that no task reads. They must not delay checkpoints.
        """
        transfers = self._by_destination.get(destination, {}).values()
        if len(transfers) >= MAX_PER_DESTINATION:
            return False
        if (
            is_spare
            and sum(bool(each.request.run) for each in transfers) >= MAX_PER_DESTINATION // 4
        ):
            return False
        own = sum(project_of(transfer.request.task) == project for transfer in transfers)
        return own < MAX_PER_DESTINATION // 2

    def source_for(self, destination: str, name: str, consumer: str, run: int = 0) -> str:
        """Return the region from which another is copying data of a task or project, or ""."""
        for transfer in self._by_destination.get(destination, {}).values():
            request = transfer.request
            if not isinstance(request, CopyRequest) or request.consumer != consumer:
                continue
            if request.source.task == name and run in (0, request.source.run):
                return request.source.region
        return ""

    def start(
        self,
        task_id: str,
        destination: str,
        request: CopyRequest | ReleaseCopy,
        source: SnapshotLocation | None = None,
        item: StoredItem | None = None,
    ) -> None:
        """Send a new request."""
        request = changed(request, id=next(self._ids))
        transfer = CopyTransfer(
            task_id, destination, request, source, item, self._effects.now.boot_ns
        )
        self._by_destination.setdefault(destination, {})[request.id] = transfer
        self._by_id[request.id] = transfer
        self._by_task.setdefault(task_id, []).append(transfer)
        self.advance(transfer)

    def advance(self, transfer: CopyTransfer) -> str:
        """Send a request that the recipient's session lacks. Return why it has stalled, or ""."""
        now_ns = self._effects.now.boot_ns
        if self.is_paused:
            transfer.progress_ns = now_ns
            return ""
        if now_ns >= transfer.progress_ns + MAX_STALL_NS:
            stall = f"no progress for {format_millis(MAX_STALL_NS // NS_PER_MS)}"
            return transfer.last_error or stall
        if now_ns >= transfer.resend_ns:
            transfer.resend_ns = 0
            session = self._fleet.session_of(transfer.recipient)
            if session and session != transfer.session:
                transfer.session = session
                self._effects.send(transfer.recipient, transfer.request)
        return ""

    def on_status(self, region: str, status: CopyStatus) -> CopyTransfer | None:
        """Apply a status, and return its transfer, if that is known. It may have ended."""
        transfer = self._by_id.get(status.id)
        if transfer is None or transfer.recipient != region:
            return None
        now_ns = self._effects.now.boot_ns
        is_checking = transfer.claim is not None
        needs_check = transfer.is_handover and not is_checking and status.error in ("", *BAD_DATA)
        if is_checking and status.copied_bytes > transfer.checked_bytes:
            transfer.checked_bytes = status.copied_bytes
            transfer.progress_ns = now_ns
        elif not is_checking and status.copied_bytes > transfer.copied_bytes:
            transfer.copied_bytes = status.copied_bytes
            transfer.progress_ns = now_ns
        if status.done and status.error == Reason.REGION_UNREACHABLE:
            transfer.session = 0
            transfer.resend_ns = now_ns + RESEND_NS
            transfer.last_error = status.message
        elif status.done and needs_check:
            transfer.claim = status
            transfer.request = changed(transfer.request, proof_only=True)
            transfer.session = 0
            transfer.progress_ns = now_ns
        elif status.done:
            self.remove(transfer)
        return transfer

    def remove(self, transfer: CopyTransfer) -> None:
        """Stop tracking a transfer. Its destination can then start no more reads."""
        del self._by_id[transfer.request.id]
        del self._by_destination[transfer.destination][transfer.request.id]
        self._by_task[transfer.task].remove(transfer)
        if not self._by_task[transfer.task]:
            del self._by_task[transfer.task]
