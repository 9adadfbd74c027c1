"""Which of several replicas serves the shards: what each does next, decided in one place.

                  the key is free            it is ours
    LOOK -------------------------> SEEK -----------------> SERVE
     ^  ^                            |                        |
     |  +--- somebody was first -----+                        | fenced, or a rival has the key
     +------------------- STAND BY <--------------------------+

The key is one in etcd, and its value says where its holder is reached: whoever stands by passes its
calls on to there. etcd only says who may try: the epoch of each shard in the store says who owns,
so silence of etcd moves nobody, neither the owner nor those who stand by. Pure;
`federation.adapters.election` and the simulator carry the steps out, one at a time, and tell what
came of each.

Two replicas may take the shards from each other in turn: each is cut off from etcd now and then, or
asks another etcd. So whoever is overtaken soon after it took them leaves a free key to others for a
while: each time about twice as long, and no two replicas equally long.
"""

import random
from collections.abc import Mapping

from intertie.values import Value

KEY = "federation/owner"
POLL_INTERVAL_MS = 250
"""How often those who stand by look whether the key is free: an owner that ends is followed that
soon."""
MIN_BACKOFF_MS = 1_000
"""How long a replica that has lost the shards leaves them to others, at least."""
MAX_BACKOFF_MS = 30_000
"""And at most: the others may be dead."""
BACKOFF_RESET_MS = 300_000
"""Who was overtaken after that time was not overtaken soon."""


class ReadKey(Value, frozen=True):
    """Read the key after a while. Comes back: `KeyRead`, or `EtcdUnreachable`."""

    after_ms: int = 0


class Campaign(Value, frozen=True):
    """Take the key, under a lease. Comes back: `Won` or `Lost`."""


class Serve(Value, frozen=True):
    """Take the shards and serve. Comes back: `StoreUnavailable`."""


class StandBy(Value, frozen=True):
    """Let go of the key and end what is served, then pass calls on. Comes back: `Ready`."""


class Ready(Value, frozen=True):
    """It stands by."""


class KeyRead(Value, frozen=True):
    """What stands under the key: where its holder is reached, "" = nobody."""

    holder: str


class EtcdUnreachable(Value, frozen=True):
    """etcd did not answer."""


class Won(Value, frozen=True):
    """The key is ours."""


class Lost(Value, frozen=True):
    """Somebody was first; where they are reached."""

    holder: str


class StoreUnavailable(Value, frozen=True):
    """We cannot serve: the store does not answer us."""


class Deposed(Value, frozen=True):
    """Another replica has the shards, or the key, after we had them for so long."""

    after_ms: int


Step = ReadKey | Campaign | Serve | StandBy
Event = Ready | KeyRead | EtcdUnreachable | Won | Lost | StoreUnavailable | Deposed
_EXPECTED_EVENTS: Mapping[type, tuple[type, ...]] = {
    ReadKey: (KeyRead, EtcdUnreachable),
    Campaign: (Won, Lost),
    Serve: (StoreUnavailable, Deposed),
    StandBy: (Ready,),
}


class Election:
    """See the module's text. One for the life of a process that is reached at `address`."""

    def __init__(self, address: str) -> None:
        assert address, "the others must be able to pass calls on"
        self._address = address
        self._step: Step = StandBy()
        self._holder = ""
        self._pause_ms = 0
        self._backoff_ms = 0
        self._backoff_left_ms = 0.0
        # Seeded by what no other replica has, so no two draw alike.
        self._rng = random.Random(address)

    @property
    def leader(self) -> str:
        """Where the owner is reached, as last seen; "" if there is none, or it is us."""
        return "" if self._holder == self._address else self._holder

    def handle(self, event: Event) -> Step:
        """Take what came of the last step; returns the next one."""
        step_type = type(self._step)
        assert isinstance(event, _EXPECTED_EVENTS[step_type]), f"{event} after {step_type.__name__}"
        self._step = self._next(event)
        assert self.leader != self._address, "an owner passes nothing on to itself"
        return self._step

    def _next(self, event: Event) -> Step:
        match event:
            case Ready():
                pause_ms, self._pause_ms = self._pause_ms, MIN_BACKOFF_MS
                return ReadKey(pause_ms)
            case EtcdUnreachable():
                return ReadKey(POLL_INTERVAL_MS)
            case KeyRead(holder=holder):
                self._holder = holder
                self._backoff_left_ms -= POLL_INTERVAL_MS
                # Our own address: what an earlier life of ours left there is ours to take.
                is_free = holder in ("", self._address)
                return (
                    Campaign()
                    if is_free and self._backoff_left_ms <= 0
                    else ReadKey(POLL_INTERVAL_MS)
                )
            case Lost(holder=holder):
                self._holder = holder
                return ReadKey(POLL_INTERVAL_MS)
            case Won():
                self._holder = self._address
                return Serve()
            case StoreUnavailable():
                self._holder = ""
                return StandBy()
            case Deposed(after_ms=after_ms):
                self._holder = ""
                doubled_ms = min(max(2 * self._backoff_ms, MIN_BACKOFF_MS), MAX_BACKOFF_MS)
                self._backoff_ms = 0 if after_ms >= BACKOFF_RESET_MS else doubled_ms
                self._backoff_left_ms = self._rng.uniform(0.5, 1) * self._backoff_ms
                return StandBy()
