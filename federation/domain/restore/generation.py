"""Detect that the store was restored from an older backup.

The store keeps a high-water mark, which advances with leases and client requests. Each lease
carries the stored mark, and a region presents its newest mark when it connects. The mark is also
published to etcd, so a restore is detected at startup even if no region is connected.

A mark that is newer than the store's own proves that the store has lost data. It would reuse epochs
and stop unknown runs as superseded. The federation therefore becomes read-only: it closes all
sessions and runs no timers. An operator then starts the next generation, whose epochs are higher
than all earlier ones (docs/operate/runbooks.md).

A new generation starts paused, until an administrator confirms what the restore may have undone.

Marks carry an HMAC, so a region cannot stop the federation with a forged one.
"""

import hmac

from federation.domain.effects import CloseSession, EffectBuffer, FederationAlarm, PublishMark
from federation.domain.events import ConfirmFederationRestore, Event, SessionClosed
from federation.domain.membership.fleet import Fleet
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.restore import RestorePause
from intertie.model.task import FIRST_EPOCH
from intertie.model.token import Epoch
from serverlib.model.federation_session import HighWater, RegionHello
from serverlib.runtime.effects import Tick

GENERATION = "generation"
"""Row kind of the single `Generation`, in the global shard."""
GENERATION_KEY = "only"
MARK_INTERVAL_MS = 10_000
"""The mark advances at most this often, so the restore of a more recent backup is not detected."""


class Generation(Value, frozen=True, kw_only=True):
    """The store's generation, its newest mark, and who started it, when and why (times: UTC ms).

    The tasks of generations before `complete_since` may have had runs that no peer remembers. Only
    the restores of releases before 0.8 have left it below `number`.
    """

    number: int = 1
    mark_ms: int = 0
    since_ms: int = 0
    by: str = ""
    reason: str = ""
    complete_since: int = 0
    is_paused: bool = False

    @property
    def pause(self) -> RestorePause:
        """The restore that awaits its confirmation, if any."""
        return RestorePause(since_ms=self.since_ms if self.is_paused else 0)


def next_generation(
    before: Generation | None,
    now_ms: int,
    by: str,
    reason: str,
    published: HighWater | None = None,
) -> Generation:
    """Return the generation to start after a restore.

    Args:
        before: The generation in the restored store, if it has one.
        now_ms: The current time (UTC).
        by: The operator.
        reason: The operator's reason.
        published: The mark in etcd. The result is higher than this too, so no epoch is reused
            (docs/internals/guarantees.md, I5).
    """
    before = before or Generation()
    number = max(before.number, published.generation if published else 0) + 1
    return Generation(
        number=number,
        mark_ms=now_ms,
        since_ms=now_ms,
        by=by,
        reason=reason,
        complete_since=number,
        is_paused=True,
    )


def sign_mark(key: bytes, generation: int, mark_ms: int) -> HighWater:
    """Return a high-water mark with its HMAC."""
    text = f"intertie high water {generation} {mark_ms}".encode()
    proof = hmac.new(key, text, "sha256").hexdigest()[:32]
    return HighWater(generation=generation, mark_ms=mark_ms, proof=proof)


def is_authentic(mark: HighWater, key: bytes) -> bool:
    """Return whether a mark was signed with this key."""
    return hmac.compare_digest(mark.proof, sign_mark(key, mark.generation, mark.mark_ms).proof)


class Generations:
    """Keeps the generation and the high-water mark, and switches to read-only after a restore.

    Attributes:
        current: The stored generation.
        first_epoch: The epoch of a new task. Unlike a timestamp, it reliably distinguishes new
            tasks from those in the backup.
        read_only_reason: The evidence of a restore, or empty while the store is writable.
    """

    def __init__(self, effects: EffectBuffer, fleet: Fleet, key: bytes) -> None:
        self._effects = effects
        self._fleet = fleet
        self._key = key
        self.current = Generation()
        self.first_epoch = FIRST_EPOCH
        self.read_only_reason = ""

    def load(self, generation: Generation) -> None:
        """Load the stored generation."""
        self.current = generation
        if generation.number > FIRST_EPOCH.generation:
            self.first_epoch = Epoch(generation.number, 0)

    def confirm(self, event: ConfirmFederationRestore) -> bool:
        """End the pause after a restore, and reply. Return whether it has ended just now."""
        if refusal := self.current.pause.confirmation_error(event.pause):
            self._effects.fail(event.correlation_id, refusal)
            return False
        was_paused = self.current.is_paused
        self.current = changed(self.current, is_paused=False)
        self._effects.write_global(GENERATION, GENERATION_KEY, self.current)
        self._effects.reply(event.correlation_id, None)
        return was_paused

    def mark(self) -> HighWater:
        """Return the mark to send with a lease. It is stored in the same commit."""
        assert not self.read_only_reason, "a read-only federation grants no leases"
        self.advance_mark()
        return self._signed_mark()

    def advance_mark(self) -> None:
        """Advance the mark if that is due. Call this for changes whose loss must be detected."""
        now_ms = self._effects.now.utc_ms
        if now_ms - self.current.mark_ms >= MARK_INTERVAL_MS:
            self.current = changed(self.current, mark_ms=now_ms)
            self._effects.write_global(GENERATION, GENERATION_KEY, self.current)
            self._effects.emit(PublishMark(mark=self._signed_mark()))

    def check_writable(self) -> None:
        """Raise STORE_BEHIND if the store is read-only."""
        if self.read_only_reason:
            raise self._store_behind_error()

    def check_hello(self, hello: RegionHello) -> IntertieError | None:
        """Check the mark of a connecting region. Return STORE_BEHIND if the store is read-only."""
        if hello.high_water is not None:
            self.check_mark(hello.high_water, hello.region, region=hello.region)
        return self._store_behind_error() if self.read_only_reason else None

    def check_mark(self, mark: HighWater, source: str, *, region: str = "") -> None:
        """Become read-only if an authentic mark is newer than the store's.

        Args:
            mark: A mark that was kept outside the store.
            source: Where it came from, for messages.
            region: The region that presented it, if any.
        """
        own = self.current
        # A mark from before this generation began shows that an earlier restore used its number.
        is_number_reused = mark.generation == own.number and mark.mark_ms < own.since_ms
        if (mark.generation, mark.mark_ms) <= (own.number, own.mark_ms) and not is_number_reused:
            return
        if not is_authentic(mark, self._key):
            message = f"{source} presented a mark that this federation did not sign"
            kind = "region_mark_forged" if region else "mark_forged"
            self._effects.emit(FederationAlarm(kind=kind, message=message, region=region))
            return
        self._become_read_only(
            f"{source} has the mark {mark.generation}/{mark.mark_ms}; this store is "
            f"at {own.number}/{own.mark_ms}"
        )

    def handle_read_only(self, event: Event | Tick) -> None:
        """Handle an event in read-only mode: fail requests, and note closed sessions."""
        if isinstance(event, SessionClosed):
            self._fleet.detach(event.session, event.region)
        correlation_id = getattr(event, "correlation_id", None)
        if correlation_id is not None:
            self._effects.fail(correlation_id, self._store_behind_error())

    def _store_behind_error(self) -> IntertieError:
        return error(
            Reason.STORE_BEHIND,
            f"This store was restored from an older backup ({self.read_only_reason}) "
            "and is read-only.",
            remedy="Restore a newer backup, or start the next generation: "
            "intertie server federation restore (docs/operate/runbooks.md).",
        )

    def _become_read_only(self, reason: str) -> None:
        self.read_only_reason = reason
        # The mark may come from a newer leader. Then the commit fails and no alarm is raised.
        self._effects.require_leadership()
        self._effects.emit(FederationAlarm(kind="store_behind", message=reason))
        for region, member in self._fleet.members.items():
            if member.session:
                self._effects.emit(CloseSession(region=region, error=self._store_behind_error()))

    def _signed_mark(self) -> HighWater:
        return sign_mark(self._key, self.current.number, self.current.mark_ms)
