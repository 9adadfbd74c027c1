"""An earlier owner of the federation's shards that woke beside an old copy of their store.

The store of a simulated federation fences whoever was followed; a copy of it fences nobody. It
answers a region as a federation does that knows none of its runs: what runs is stopped, what has
ended is closed. It wakes only where its successor was heard: nobody else can tell them apart.
"""

from intertie.model.federation_session import (
    CancelRun,
    FederationHello,
    InventoryRequest,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    RunClosed,
    RunInventory,
    RunUpdate,
)
from intertie.model.states import RunState
from intertie.model.token import Token
from intertie.twin.engine.host import Host
from intertie.twin.engine.network import Stream
from regional.domain.failures.owner import Leader

LEASE_MS = 20_000
OLD = Leader(generation=1, shard_epoch=1, replica="old")
"""The first that ever was."""


class OldOwner:
    """See the module's text. `host`: where its end of the network is."""

    def __init__(self, host: Host) -> None:
        self.host = host

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """It knows the region."""
        del hello
        welcome = FederationHello(
            replica=OLD.replica,
            software="1",
            protocol=1,
            generation=OLD.generation,
            shard_epoch=OLD.shard_epoch,
        )
        stream.send(1, welcome)
        stream.send(1, InventoryRequest(id=1))

    def closed(self, stream: Stream) -> None:
        """Nothing is lost with a stream of it."""

    def heard(self, stream: Stream, message: object) -> None:
        """Answer as a store does in which none of the runs is."""
        match message:
            case LeaseRenew(seq=seq):
                stream.send(1, LeaseGrant(seq=seq, lease_ms=LEASE_MS))
            case RunUpdate(task=task, token=token, state=state):
                self._unknown(stream, task, token, state)
            case RunInventory(entries=entries):
                for entry in entries:
                    self._unknown(stream, entry.task, entry.token, entry.state)

    def _unknown(self, stream: Stream, task: str, token: Token, state: RunState) -> None:
        if state is RunState.ENDED:
            stream.send(1, RunClosed(task=task, token=token))
            return
        why = "another run of its task counts"
        stream.send(1, CancelRun(task=task, epoch=token.epoch, reason=why, superseded=True))
