"""Hand over the ciphertexts of restricted secrets. Their keys stay at the federation."""

from collections.abc import Iterable

from federation.domain.copies.regions import NO_DESTINATION, CopyRegions
from federation.domain.copies.transfers import BACKOFF_NS, CopyTransfer, CopyTransfers
from federation.domain.deletions import write_secret
from federation.domain.effects import EffectBuffer
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.secrets import StoredSecret
from intertie.model.spec import PayloadRef, RunSpec, TaskSpec
from intertie.model.task import CheckpointOrigin
from serverlib.model.copies import CopyStatus

_MAX_PER_POLL = 64


class SecretHandover:
    """Knows the secrets that regions store. `problems` says what holds one up, by its key."""

    def __init__(
        self, effects: EffectBuffer, regions: CopyRegions, transfers: CopyTransfers
    ) -> None:
        self._effects = effects
        self._regions = regions
        self._transfers = transfers
        self._stored: dict[str, StoredSecret] = {}
        self._missing: set[tuple[str, str]] = set()
        """The versions that a leaving region has lost, as (region, version)."""
        self._backoff_ns: dict[tuple[str, str], int] = {}
        """Until when a destination is not asked again (boot_ns), by destination and project."""
        self.problems: dict[str, str] = {}

    def on_change(self, put: StoredSecret | None, removed: Iterable[StoredSecret] = ()) -> None:
        """Apply a loaded, new or deleted secret, and end the handover of its earlier value."""
        for stored in filter(None, (*removed, put)):
            self._stored.pop(stored.key, None)
            self.problems.pop(stored.key, None)
            for transfer in self._transfers.of_task(stored.key):
                self._transfers.remove(transfer)
        if put is not None and put.secret.regions:
            self._stored[put.key] = put

    def left(self, region: str) -> list[StoredSecret]:
        """Return the secrets that a region must still hand over."""
        stored = (each for each in self._stored.values() if region in each.secret.regions)
        return [each for each in stored if (region, each.version) not in self._missing]

    def reconcile(self, region: str) -> None:
        """Advance the handover of a leaving region. Its drain calls this regularly."""
        for stored in self.left(region)[:_MAX_PER_POLL]:
            self._stored[stored.key] = self._stored.pop(stored.key)  # Secrets take turns.
            transfers = self._transfers.of_task(stored.key)
            if not transfers:
                self._start(stored, region)
            elif stall := self._transfers.advance(transfers[0]):
                self._transfers.remove(transfers[0])
                self._on_failure(stored, transfers[0].destination, stall)

    def stop(self) -> None:
        """End all transfers. `reconcile` starts those that are still needed."""
        for stored in list(self._stored.values()):
            self.on_change(stored)

    def _start(self, stored: StoredSecret, source: str) -> None:
        # A ciphertext may go wherever the payload of such a task may go.
        spec = TaskSpec(
            run=RunSpec(),
            residency=stored.residency,
            placement=stored.placement,
            payload=PayloadRef(),
        )
        project, now_ns = stored.project, self._effects.now.boot_ns
        permitted = self._regions.permitted(project, spec, source, having=stored.secret.regions)
        if not permitted:
            self.problems[stored.key] = NO_DESTINATION
        destination = next(
            (r for r in permitted if self._backoff_ns.get((r, project), 0) <= now_ns), ""
        )
        if destination and self._transfers.has_capacity(destination, project):
            regions = {*stored.secret.regions, *stored.copied_to, destination}
            self._save(changed(stored, copied_to=tuple(sorted(regions))))
            origin = CheckpointOrigin(task=f"projects/{project}", run=0, region=source)
            request = self._regions.request(origin.task, spec, origin)
            request = changed(request, secret=stored.version, proof_for=destination)
            self._transfers.start(stored.key, destination, request)

    def on_result(self, transfer: CopyTransfer, status: CopyStatus) -> None:
        """Apply the result of a transfer that has ended."""
        stored = self._stored[transfer.task]
        if not status.error:
            regions = transfer.replace_source(stored.secret.regions)
            self._save(changed(stored, secret=changed(stored.secret, regions=regions)))
        elif status.error == Reason.NOT_FOUND:
            self._missing.add((transfer.recipient, stored.version))
        else:
            self._on_failure(stored, transfer.destination, status.message)

    def _on_failure(self, stored: StoredSecret, destination: str, text: str) -> None:
        self._backoff_ns[destination, stored.project] = self._effects.now.boot_ns + BACKOFF_NS
        self.problems[stored.key] = f"{destination}: {text}"

    def _save(self, stored: StoredSecret) -> None:
        self.on_change(stored)
        write_secret(stored, self._effects)
