"""Whether the store is what it was: a restored one knows less than the regions were told.

With every lease a region gets a mark of how far the store is, durable before it leaves, and shows
the newest when it attaches. A mark beyond the store's own means that the store is an older copy:
epochs would be given twice, and runs that it does not know would be stopped as superseded. Then
everything but reading stops, no link stands and no lease is judged, until an operator has looked
and begins the next generation (`federation.adapters.restore`): all later epochs are beyond all
that were ever given. Marks are authenticated, so that no region can halt a federation by a lie.
The newest is also kept in etcd (`federation.adapters.restore.etcd_monitor`), and what clients ask
for makes one too: a restored store is noticed at its start, whether regions were attached or not.
"""

import hmac
from collections.abc import Sequence
from typing import TYPE_CHECKING

from federation.domain.events import SessionClosed
from federation.domain.regions.states import CloseSession
from intertie.errors import IntertieError, Reason, error
from intertie.model.federation_session import HighWater, RegionHello
from intertie.model.task import FIRST_EPOCH
from intertie.model.token import Epoch
from intertie.runtime.effects import CheckOwnership, Fail, Write
from intertie.values import Value, changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

GENERATION = "generation"
"""Kind of the row, in shard 0."""
GENERATION_KEY = "only"
"""Its key."""
MARK_INTERVAL_MS = 10_000
"""A mark is made at most so often; a copy that is younger is not told apart."""


class Generation(Value, frozen=True, kw_only=True):
    """The store's generation, its newest mark, and who began it, when and why (UTC ms)."""

    number: int = 1
    mark_ms: int = 0
    since_ms: int = 0
    by: str = ""
    reason: str = ""


class FederationAlarm(Value, frozen=True, kw_only=True):
    """Outward: something that a person must look at. `kind` is what metrics count it under."""

    kind: str
    message: str
    region: str = ""


class PublishMark(Value, frozen=True, kw_only=True):
    """Outward: the store is as far as this now; to be kept outside of it."""

    mark: HighWater


def next_generation(
    before: Generation | None, now_ms: int, by: str, reason: str, published: HighWater | None = None
) -> Generation:
    """What an operator begins after a restore: beyond the store's, and beyond what was `published`."""
    number = max((before or Generation()).number, published.generation if published else 0) + 1
    assert published is None or number > published.generation, (
        "epochs of before would be given again (I5)"
    )
    return Generation(number=number, mark_ms=now_ms, since_ms=now_ms, by=by, reason=reason)


def sign_mark(key: bytes, generation: int, mark_ms: int) -> HighWater:
    """A mark with its proof."""
    text = f"intertie high water {generation} {mark_ms}".encode()
    proof = hmac.new(key, text, "sha256").hexdigest()[:32]
    return HighWater(generation=generation, mark_ms=mark_ms, proof=proof)


def is_authentic(mark: HighWater, key: bytes) -> bool:
    """Whether the federation that has this key gave a mark."""
    return hmac.compare_digest(mark.proof, sign_mark(key, mark.generation, mark.mark_ms).proof)


class Generations:
    """See the module's text."""

    def __init__(self, core: "FederationCore", key: bytes) -> None:
        self._core = core
        self._key = key
        self.current = Generation()
        self.first_epoch = FIRST_EPOCH
        """Of a task that is made now: it tells it from those of the copy, as no clock could."""
        self.read_only_reason = ""
        """Why the store only reads; empty while it is what it was."""

    def load(self, value: object) -> None:
        """Take over the stored row, if it is ours."""
        if isinstance(value, Generation):
            self.current = value
            if value.number > FIRST_EPOCH.generation:
                self.first_epoch = Epoch(value.number, 0)

    def mark(self) -> HighWater:
        """The mark that leaves with a lease, in the commit of it."""
        assert not self.read_only_reason, "a store that only reads gives no lease"
        self.advance()
        return self._given()

    def advance(self) -> None:
        """Something is made durable that must not be lost in silence: mark it, now and then."""
        core, now_ms = self._core, self._core.now.utc_ms
        if now_ms - self.current.mark_ms >= MARK_INTERVAL_MS:
            self.current = changed(self.current, mark_ms=now_ms)
            core.emit(Write(0, GENERATION, GENERATION_KEY, self.current))
            core.emit(PublishMark(mark=self._given()))

    def refusal(self, hello: RegionHello) -> IntertieError | None:
        """Why a region may not attach: it was told more than this store knows."""
        if hello.high_water is not None:
            self.check_mark(hello.high_water, hello.region, region=hello.region)
        return self.error() if self.read_only_reason else None

    def check_mark(self, mark: HighWater, by: str, *, region: str = "") -> None:
        """Somebody kept a mark of this store: beyond the store's own, it is an older copy."""
        own = self.current
        # No mark of ours is older than its generation: an earlier restore took the same number.
        is_namesake = mark.generation == own.number and mark.mark_ms < own.since_ms
        if (mark.generation, mark.mark_ms) <= (own.number, own.mark_ms) and not is_namesake:
            return
        if not is_authentic(mark, self._key):
            message = f"{by} shows a mark that this federation never gave"
            kind = "region_lies" if region else "mark_forged"
            self._core.emit(FederationAlarm(kind=kind, message=message, region=region))
            return
        self._only_read(
            f"{by} was given the mark {mark.generation}/{mark.mark_ms}; this store is "
            f"at {own.number}/{own.mark_ms}"
        )

    def read_only(self, event: object) -> Sequence[object]:
        """What an event comes to in a store that only reads."""
        correlation_id = getattr(event, "correlation_id", None)
        if isinstance(event, SessionClosed):
            self._core.fleet.detach(event.session, event.region)
        return [] if correlation_id is None else [Fail(correlation_id, self.error())]

    def error(self) -> IntertieError:
        """STORE_BEHIND."""
        assert self.read_only_reason, "a store that is what it was is not behind"
        return error(
            Reason.STORE_BEHIND,
            f"This store was restored from an older copy ({self.read_only_reason}); it only reads.",
            remedy="Restore a newer copy, or begin the next generation: intertie federation "
            "restore (docs/operations.md).",
        )

    def _only_read(self, why: str) -> None:
        core = self._core
        self.read_only_reason = why
        if core.is_shared:  # or the mark is our successor's, and the store refuses this
            core.emit(CheckOwnership(0))
        core.emit(FederationAlarm(kind="store_behind", message=why))
        for region, member in list(core.fleet.members.items()):
            if member.session:
                core.emit(CloseSession(region=region, error=self.error()))

    def _given(self) -> HighWater:
        return sign_mark(self._key, self.current.number, self.current.mark_ms)
