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
LOOK_MS = 250
"""How often those who stand by look whether the key is free: an owner that ends is followed that
soon."""
AGAIN_MS = 1_000
"""How long a replica that has lost the shards leaves them to others, at least."""
AGAIN_MOST_MS = 30_000
"""And at most: the others may be dead."""
CALM_MS = 300_000
"""Who was overtaken after that time was not overtaken soon."""


class Look(Value, frozen=True):
    """Read the key after a while. Comes back: `Seen`, or `Silent`."""

    after_ms: int = 0


class Seek(Value, frozen=True):
    """Take the key, under a lease. Comes back: `Won` or `Beaten`."""


class Serve(Value, frozen=True):
    """Take the shards and serve. Comes back: `Over`."""


class StandBy(Value, frozen=True):
    """Let go of the key and end what is served, then pass calls on. Comes back: `Ready`."""


class Ready(Value, frozen=True):
    """It stands by."""


class Seen(Value, frozen=True):
    """What stands under the key: where its holder is reached, "" = nobody."""

    holder: str


class Silent(Value, frozen=True):
    """etcd did not answer."""


class Won(Value, frozen=True):
    """The key is ours."""


class Beaten(Value, frozen=True):
    """Somebody was first; where they are reached."""

    holder: str


class Over(Value, frozen=True):
    """We cannot serve: the store does not answer us."""


class Overtaken(Value, frozen=True):
    """Another replica has the shards, or the key, after we had them for so long."""

    after_ms: int


Step = Look | Seek | Serve | StandBy
Event = Ready | Seen | Silent | Won | Beaten | Over | Overtaken
_COMES_BACK: Mapping[type, tuple[type, ...]] = {
    Look: (Seen, Silent),
    Seek: (Won, Beaten),
    Serve: (Over, Overtaken),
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
        self._spread_ms = 0
        self._leave_ms = 0.0
        # Seeded by what no other replica has, so no two draw alike.
        self._rng = random.Random(address)

    @property
    def owner(self) -> str:
        """Where the owner is reached, as last seen; "" if there is none, or it is us."""
        return "" if self._holder == self._address else self._holder

    def handle(self, event: Event) -> Step:
        """Take what came of the last step; returns the next one."""
        under_way = type(self._step)
        assert isinstance(event, _COMES_BACK[under_way]), f"{event} after {under_way.__name__}"
        self._step = self._next(event)
        assert self.owner != self._address, "an owner passes nothing on to itself"
        return self._step

    def _next(self, event: Event) -> Step:
        match event:
            case Ready():
                pause_ms, self._pause_ms = self._pause_ms, AGAIN_MS
                return Look(pause_ms)
            case Silent():
                return Look(LOOK_MS)
            case Seen(holder=holder):
                self._holder = holder
                self._leave_ms -= LOOK_MS
                # Our own address: what an earlier life of ours left there is ours to take.
                is_free = holder in ("", self._address)
                return Seek() if is_free and self._leave_ms <= 0 else Look(LOOK_MS)
            case Beaten(holder=holder):
                self._holder = holder
                return Look(LOOK_MS)
            case Won():
                self._holder = self._address
                return Serve()
            case Over():
                self._holder = ""
                return StandBy()
            case Overtaken(after_ms=after_ms):
                self._holder = ""
                longer_ms = min(max(2 * self._spread_ms, AGAIN_MS), AGAIN_MOST_MS)
                self._spread_ms = 0 if after_ms >= CALM_MS else longer_ms
                self._leave_ms = self._rng.uniform(0.5, 1) * self._spread_ms
                return StandBy()
