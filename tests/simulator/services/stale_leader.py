"""A former federation leader that resumes with an outdated copy of the store.

The shared store fences a former leader, but a copy of the store does not. The stale leader has no
record of any run, so it cancels active runs and closes ended ones. A region can only detect it
after it has been connected to a newer leader, so the fault is injected only in that case.
"""

from intertie.model.run_update import RunUpdate
from intertie.model.states import RunState
from intertie.model.token import Token
from regional.domain.session import Leader
from serverlib.model.federation_session import (
    CancelRun,
    FederationHello,
    InventoryRequest,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    RunClosed,
    RunInventory,
)
from tests.simulator.engine.host import Host
from tests.simulator.engine.network import Stream

LEASE_MS = 20_000
FIRST_LEADER = Leader(generation=1, shard_epoch=1, replica="old")
"""The first leader of every simulation."""


class StaleLeader:
    """Serves region sessions as a stale leader. `host` is its location in the network."""

    def __init__(self, host: Host) -> None:
        self.host = host

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Accept the session and request the region's run inventory."""
        del hello
        welcome = FederationHello(
            replica=FIRST_LEADER.replica,
            software="1",
            protocol=1,
            generation=FIRST_LEADER.generation,
            shard_epoch=FIRST_LEADER.shard_epoch,
        )
        stream.send(1, welcome)
        stream.send(1, InventoryRequest(id=1))

    def on_close(self, stream: Stream) -> None:
        """Do nothing, because the stale leader keeps no session state."""

    def on_message(self, stream: Stream, message: object) -> None:
        """Grant leases, and treat every reported run as unknown."""
        match message:
            case LeaseRenew(seq=seq):
                stream.send(1, LeaseGrant(seq=seq, lease_ms=LEASE_MS))
            case RunUpdate(task=task, token=token, state=state):
                self._reject_run(stream, task, token, state)
            case RunInventory(entries=entries):
                for entry in entries:
                    self._reject_run(stream, entry.task, entry.token, entry.state)

    def _reject_run(self, stream: Stream, task: str, token: Token, state: RunState) -> None:
        if state is RunState.ENDED:
            stream.send(1, RunClosed(task=task, token=token))
            return
        reason = "superseded by another run of the task"
        stream.send(1, CancelRun(task=task, epoch=token.epoch, reason=reason, superseded=True))
