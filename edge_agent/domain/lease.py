"""The node's side of its lease, which limits how long `move` runs may continue.

    stop_at = send time of the heartbeat + lease - T_kill - delta

The node counts on the boot clock from the time when it *sent* the acknowledged heartbeat. The
region counts from the time when it received it, which is later, so the node always stops first. A
lease in a start command also counts from the last acknowledged heartbeat. There is no lease before
the first acknowledgement.

Each acknowledgement also has a long lease, for resumable runs. For runs at home it has a second
pair of leases, which do not depend on the federation, and which a planned stop extends (ADR 53).
The runs of each partner of the region have a pair of their own, and no other lease (ADR 74).
"""

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.partners import federation_of_task
from serverlib.model.agent_session import AgentLease, StartRun

MAX_UNANSWERED = 64
RECENT_HEARTBEATS = 3
"""An acknowledged heartbeat allows runs to start for this many heartbeat intervals."""


class LeaseMargin(Value, frozen=True):
    """The time that the node subtracts from each lease: T_kill and a safety margin, in ms."""

    kill_ms: int
    delta_ms: int

    def __post_init__(self) -> None:
        assert self.kill_ms > 0, "kill_ms must be positive"
        assert self.delta_ms >= 0, "delta_ms must not be negative"

    @property
    def ms(self) -> int:
        """The total margin."""
        return self.kill_ms + self.delta_ms

    def negotiate(self, kill_ms: int, delta_ms: int) -> LeaseMargin:
        """Return the margin to use with a region that assumes these values (0 if it sends none).

        Raises:
            IntertieError: CONFIG_INVALID if a kill on this node may take longer than the region
                assumes.
        """
        if 0 < kill_ms < self.kill_ms:
            raise error(
                Reason.CONFIG_INVALID,
                (
                    f"timing.kill: a kill on this node may take {self.kill_ms} ms, but its region "
                    f"assumes {kill_ms} ms."
                ),
                remedy="Lower the node's timing.kill, or raise that of the region.",
                metadata={"field": "timing.kill"},
            )
        return LeaseMargin(max(self.kill_ms, kill_ms), max(self.delta_ms, delta_ms))


class Lease:
    """Tracks heartbeats and `stop_at_ns`, the time at which `move` runs must stop (0: no lease)."""

    def __init__(self, margin: LeaseMargin) -> None:
        self._margin = margin
        self._sent: dict[int, int] = {}
        self._acked_ns = 0
        self._recent_ns = 0
        self._recent_until_ns = 0
        self.stop_at_ns = 0
        self._long_stop_at_ns = 0
        self._home_stop_at_ns = 0
        self._long_home_stop_at_ns = 0
        self._partner_stops_at_ns: dict[str, tuple[int, int]] = {}
        self.extended_stop_at_ns = 0
        """The end of an extension that the latest session has granted, or 0."""
        self.pilot_stop_at_ns = 0
        """When the other runs of a pilot must stop. It is never before `stop_at_ns`."""

    def set_margin(self, margin: LeaseMargin) -> None:
        """Use this margin for future extensions. The current lease is unchanged."""
        self._margin = margin

    def on_session_opened(self, heartbeat_ms: int) -> None:
        """Require a new acknowledgement: the region may have fenced runs between sessions."""
        self._recent_ns = RECENT_HEARTBEATS * heartbeat_ms * NS_PER_MS
        self.extended_stop_at_ns = 0
        self._recent_until_ns = 0

    def on_heartbeat_sent(self, seq: int, sent_ns: int) -> None:
        """Record the send time of a heartbeat."""
        assert seq not in self._sent, f"heartbeat {seq} was already sent"
        assert sent_ns >= self._acked_ns, f"heartbeat {seq} is older than an acknowledged heartbeat"
        self._sent[seq] = sent_ns
        while len(self._sent) > MAX_UNANSWERED:
            del self._sent[min(self._sent)]

    def sent_ns(self, seq: int) -> int | None:
        """Return the send time of a heartbeat that is not acknowledged yet."""
        return self._sent.get(seq)

    def on_heartbeat_ack(self, seq: int, lease_ms: int) -> bool:
        """Apply the acknowledgement of a heartbeat. Return True if it extended the lease."""
        sent_ns = self._sent.pop(seq, None)
        if sent_ns is None:
            return False
        for old in [other for other in self._sent if other < seq]:
            del self._sent[old]
        assert sent_ns >= self._acked_ns, "heartbeats were acknowledged out of order"
        self._acked_ns = sent_ns
        self._recent_until_ns = sent_ns + self._recent_ns
        return self._extend(lease_ms)

    def extend_pilot_lease(self, lease_ms: int) -> bool:
        """Apply the pilot lease of an acknowledgement. Return True if it was extended."""
        stop_at_ns = self._stop_after(lease_ms)
        if not (lease_ms and self._acked_ns) or stop_at_ns <= self.pilot_stop_at_ns:
            return False
        self.pilot_stop_at_ns = stop_at_ns
        return True

    def extend_long_lease(self, lease_ms: int) -> None:
        """Apply the long lease of the acknowledgement that `on_heartbeat_ack` has just accepted."""
        self._long_stop_at_ns = max(self._long_stop_at_ns, self._stop_after(lease_ms))

    def renew_home_lease(self, lease: AgentLease) -> None:
        """Like `extend_long_lease`, for the two leases of runs at home."""
        short_ns = self._stop_after(lease.home_lease_ms)
        long_ns = self._stop_after(lease.long_home_lease_ms)
        self._home_stop_at_ns = max(self._home_stop_at_ns, short_ns)
        self._long_home_stop_at_ns = max(self._long_home_stop_at_ns, long_ns)

    def renew_partner_leases(self, lease: AgentLease) -> None:
        """Like `extend_long_lease`, for the two leases of each partner's runs."""
        renewed = {}
        for each in lease.partners:
            short_ns, long_ns = self._partner_stops_at_ns.get(each.partner, (0, 0))
            renewed[each.partner] = (
                max(short_ns, self._stop_after(each.lease_ms)),
                max(long_ns, self._stop_after(each.long_lease_ms)),
            )
        self._partner_stops_at_ns = renewed

    def on_extension(self, lease_ms: int) -> None:
        """Apply the extension of a planned stop."""
        self.extended_stop_at_ns = self._stop_after(lease_ms)

    def deadline_ns(self, command: StartRun) -> int:
        """Return when a `move` run must stop, without any extension."""
        short_ns, long_ns = self._stops_at_ns(command)
        return max(short_ns, min(long_ns, self._stop_after(command.long_lease_ms)))

    def _stops_at_ns(self, command: StartRun) -> tuple[int, int]:
        """Return the ends of the short and the long lease that apply to a run."""
        if partner := federation_of_task(command.task):
            return self._partner_stops_at_ns.get(partner, (0, 0))
        short_ns, long_ns = self.stop_at_ns, self._long_stop_at_ns
        if command.has_home_lease:
            short_ns = max(short_ns, self._home_stop_at_ns)
            long_ns = max(long_ns, self._long_home_stop_at_ns)
        return short_ns, long_ns

    def is_ending(self, command: StartRun, at_ns: int) -> bool:
        """Return whether a run's stop signal is due, or only a few heartbeats away."""
        save_ns = command.save_ms * NS_PER_MS
        deadline_ns = self.deadline_ns(command)
        has_lease = self._stops_at_ns(command)[0] > 0
        if command.has_home_lease:
            deadline_ns = max(deadline_ns, self.extended_stop_at_ns)
            has_lease = deadline_ns > 0
        signal_ns = deadline_ns - save_ns
        is_close = signal_ns - at_ns <= min(self._recent_ns, save_ns)
        return save_ns > 0 and has_lease and is_close

    def on_start_command(self, lease_ms: int) -> bool:
        """Apply the lease in a start command. Return True if it extended the lease."""
        return bool(self._acked_ns) and self._extend(lease_ms)

    def on_session_closed(self) -> None:
        """Discard the unacknowledged heartbeats. The current lease stays valid."""
        self._sent.clear()
        self._recent_until_ns = 0

    def has_recent_ack(self, now_ns: int) -> bool:
        """Return whether a recent heartbeat of this session was acknowledged, with any lease."""
        return now_ns < self._recent_until_ns

    def is_valid(self, now_ns: int, command: StartRun | None = None) -> bool:
        """Return whether a `move` run may start: this one, or any guest of the own federation."""
        short_ns = self.stop_at_ns if command is None else self._stops_at_ns(command)[0]
        return now_ns < short_ns

    def _stop_after(self, lease_ms: int) -> int:
        return self._acked_ns + (lease_ms - self._margin.ms) * NS_PER_MS

    def _extend(self, lease_ms: int) -> bool:
        if lease_ms <= 0:
            return False
        stop_at_ns = self._stop_after(lease_ms)
        if stop_at_ns <= self.stop_at_ns:
            return False
        self.stop_at_ns = stop_at_ns
        assert stop_at_ns < self._acked_ns + lease_ms * NS_PER_MS, (
            "the node must stop before the lease expires"
        )
        return True
