"""The sessions of a region with its own federation and with each partner (ADR 74).

A run belongs to the federation of its project. Only that federation hears of it, and only that
federation's lease keeps it running. So a partner that is silent stops nothing but its own runs.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from intertie.model.partners import OWN_FEDERATION, Partner, federation_of_task
from intertie.model.pool import Summary
from regional.domain.effects import CloseFederationSession, EffectBuffer
from regional.domain.events import FederationConnected
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from regional.domain.session import FederationSession
from regional.domain.settings import Site, Timing
from serverlib.model.federation_session import (
    AssignAck,
    GrantRequest,
    PreparationEnded,
    PreparationRequest,
)
from serverlib.runtime.timers import earliest


@dataclass(eq=False)
class FederationSessions:
    """Finds the session for a federation, a run or a message."""

    site: Site
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    restore: RestoreStatus
    build_summary: Callable[[FederationSession, int], Summary]
    on_lease_change: Callable[[], None]

    def __post_init__(self) -> None:
        self.partners: dict[str, Partner] = {}
        """By name. Only `Partnerships` changes them."""
        self._sessions: dict[str, FederationSession] = {}
        self.own = self.get(OWN_FEDERATION)

    def __iter__(self) -> Iterator[FederationSession]:
        """Yield the session of the own federation, and then those of the partners."""
        yield self.own
        yield from map(self.get, self.partners)

    def get(self, federation: str) -> FederationSession:
        """Return the session of a federation. That of a former partner never connects."""
        if federation not in self._sessions:
            self._sessions[federation] = FederationSession(
                federation,
                self.site,
                self.timing,
                self.effects,
                self.runs,
                self.restore,
                self.build_summary,
                self.on_lease_change,
            )
        return self._sessions[federation]

    def of(self, run: RegionRank) -> FederationSession:
        """Return the session of a run's federation. That is the own one for a native run."""
        return self.get(run.federation)

    def by_id(self, session_id: int) -> FederationSession | None:
        """Return the session with this ID, or None if it has ended or was replaced."""
        return next((session for session in self if session.id == session_id), None)

    def region_id(self, federation: str) -> str:
        """Return the ID that this region has in its own federation, or in a partner."""
        return self.partners[federation].region if federation else self.site.region

    def is_member(self, federation: str) -> bool:
        """Return whether a federation is the region's own, or still its partner."""
        return not federation or federation in self.partners

    def is_leaving(self, federation: str) -> bool:
        """Return whether a federation is a partner that the region is leaving."""
        return bool(federation) and self.partners[federation].is_leaving

    def on_connect(self, event: FederationConnected) -> None:
        """Adopt a new session, unless it is with a partner that was removed in the meantime."""
        if not self.is_member(event.federation):
            reason = f"{event.federation} is not a partner of this region."
            self.effects.emit(CloseFederationSession(session_id=event.session_id, reason=reason))
        else:
            self.get(event.federation).on_connect(event)

    def remove(self, federation: str) -> None:
        """Close the session of a partner, and delete what is stored about it."""
        self.get(federation).erase()
        del self._sessions[federation]

    def report(self, run: RegionRank) -> None:
        """Send the full state of a guest run to its federation."""
        self.of(run).report(run)

    def send(
        self, message: AssignAck | GrantRequest | PreparationEnded | PreparationRequest
    ) -> None:
        """Send a message to the federation of its task."""
        self.get(federation_of_task(message.task)).send(message)

    def send_summary_soon(self) -> None:
        """Send each federation its next summary early."""
        for session in self:
            session.send_summary_soon()

    @property
    def deadline(self) -> int | None:
        """When the next summary is due (boot_ns)."""
        return earliest(*(session.deadline for session in self))

    def tick(self) -> None:
        """Send the summaries that are due."""
        for session in self:
            session.tick()
