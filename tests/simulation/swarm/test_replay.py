"""The cores are deterministic: replaying their inputs produces the same effects."""

import copy
from collections.abc import Callable
from hashlib import sha256
from typing import Any

import pytest

from edge_agent.domain.core import AgentCore
from federation.domain.core import FederationCore
from regional.domain.core import RegionCore
from tests.simulator.swarm.generate import generate_plan
from tests.simulator.swarm.run import CATALOG_PAGE, simulate

SEED = 113


def _digest(effects: object) -> str:
    return sha256(repr(effects).encode()).hexdigest()


def _recording(core: type[Any], records: list[tuple[Callable[[], Any], list[Any]]]) -> type[Any]:
    """Return a subclass of the core that records its arguments, events and effect digests."""

    class Recording(core):  # type: ignore[misc] # which core is an argument
        def __init__(self, loaded: Any, now: Any, **settings: Any) -> None:
            rows, given = list(loaded), {**settings, "rng": copy.deepcopy(settings.get("rng"))}
            if given["rng"] is None:
                del given["rng"]
            self.history: list[Any] = []
            records.append((lambda: core(rows, now, **given), self.history))
            super().__init__(rows, now, **settings)

        def handle(self, event: object, now: Any) -> Any:
            effects = super().handle(event, now)
            self.history.append((event, now, _digest(effects)))
            return effects

    return Recording


def test_a_recorded_history_replays_to_the_same_decisions(monkeypatch: pytest.MonkeyPatch) -> None:
    cores = {"federation": FederationCore, "region": RegionCore, "agent": AgentCore}
    by_service: dict[str, list[tuple[Callable[[], Any], list[Any]]]] = {name: [] for name in cores}
    for name, core in cores.items():
        recording = _recording(core, by_service[name])
        monkeypatch.setattr(f"tests.simulator.services.{name}.{core.__name__}", recording)
    assert not simulate(generate_plan(SEED)).violations
    for module in ("catalog", "attempts"):  # The replay needs the settings of the recording.
        monkeypatch.setattr(f"federation.domain.copies.{module}.PAGE", CATALOG_PAGE)
    for name, records in by_service.items():
        assert sum(len(history) for _, history in records) > 100, name
        for make_core, history in records:
            again = make_core()
            for event, now, digest in history:
                assert _digest(again.handle(event, now)) == digest, name
