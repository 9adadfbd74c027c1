"""A scaler with its store, a clock and a scripted load."""

from federation.domain.effects import EffectBuffer
from federation.domain.events import ScalerTrained
from federation.domain.scaling_policy import STEP_MS, ScalingGoal
from federation.domain.services.scaling.history import RegionDemand
from federation.domain.services.scaling.scaler import RegionScaler
from federation.domain.services.scaling.store import LoadDay, ScalerRecord, ScalerStore
from federation.domain.services.scaling.training import train
from federation.server.rows import DECODERS
from intertie.base.codec import encode
from intertie.base.interfaces import Now
from intertie.base.values import changed
from serverlib.runtime.effects import Erase, Write

PATH = "demo/web"
REGION = "core"
IDLE = RegionDemand()
GOAL = ScalingGoal(
    concurrency=2, wait_cost=20, scale_down_after_ms=30_000, min_replicas=0, max_replicas=20
)


class ScaledService:
    """One service in one region. Its rows pass through the production codec."""

    def __init__(self, goal: ScalingGoal = GOAL, start_ms: int | None = 120_000) -> None:
        self.goal = goal
        self.boot_ms = 0
        self.utc_ms = 1_800_000_000_000
        self._effects = EffectBuffer(self._now(), lambda _: 0, is_shared=False)
        self._batches = [self._effects.begin(self._now())]
        self.store = ScalerStore(self._effects)
        if start_ms is not None:
            self.store.record_start(PATH, REGION, start_ms)

    def _now(self) -> Now:
        return Now(boot_ns=self.boot_ms * 10**6, boot_id="", utc_ms=self.utc_ms)

    @property
    def scaler(self) -> RegionScaler:
        return self.store.get(PATH, REGION)

    @property
    def rows(self) -> dict[tuple[str, str], object]:
        rows = {}
        for effect in (effect for batch in self._batches for effect in batch):
            if isinstance(effect, Write):
                rows[effect.kind, effect.key] = DECODERS[effect.kind](encode(effect.value))
            elif isinstance(effect, Erase):
                del rows[effect.kind, effect.key]
        return rows

    def rows_for(self, path: str, region: str) -> dict[tuple[str, str], object]:
        """Return the rows as those of another service or region."""
        rows: dict[tuple[str, str], object] = {}
        for (kind, key), row in self.rows.items():
            assert isinstance(row, ScalerRecord | LoadDay)
            new_key = key.replace(f"{PATH}/{REGION}", f"{path}/{region}")
            rows[kind, new_key] = changed(row, path=path, region=region)
        return rows

    def run(self, steps: int, demand: RegionDemand | None = IDLE) -> int:
        """Report the same demand in each step, and return the last number of replicas."""
        for _ in range(steps):
            self.boot_ms += STEP_MS
            self.utc_ms += STEP_MS
            self._batches.append(self._effects.begin(self._now()))
            replicas = self.scaler.update(demand, self.goal, self.boot_ms)
            self.store.save_if_due(PATH, REGION)
        return replicas

    def run_sparse(self, hours: int = 4, requests: int = 2) -> None:
        """Send requests every five minutes, which the reactive rule would always start cold."""
        for _ in range(12 * hours):
            self.run(28)
            self.run(2, RegionDemand(requests, 0, 3 * requests))

    def train(self) -> None:
        assert self.store.next_to_train() == (PATH, REGION)
        self.store.on_trained(ScalerTrained(PATH, REGION, train(self.scaler.training_request())))

    def restart(self) -> None:
        self.boot_ms = 0
        self._batches.append(self._effects.begin(self._now()))
        self.store = ScalerStore(self._effects)
        for row in self.rows.values():
            assert isinstance(row, ScalerRecord | LoadDay)
            self.store.load(row)
