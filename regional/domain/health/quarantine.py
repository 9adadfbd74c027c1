"""Take faulty nodes and devices out of service, and bring them back (docs/operate/node-health.md).

An automatic quarantine lasts four times longer after each recent failure. A device must then pass
a check. An operator's quarantine lasts until an operator releases it.

A circuit breaker limits automatic quarantines to a part of the pool, because a failure that occurs
everywhere is more likely a broken detector. Further ones are held until the breaker closes.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.health import CheckDevices, HealthState
from regional.domain.effects import Alarm, EffectBuffer, HealthChanged
from regional.domain.events import QuarantineNode, ReleaseNode
from regional.domain.health.score import HALF_LIFE_MS, Incident, total_weight
from regional.domain.health.store import HealthStore, Quarantined
from regional.domain.pool.nodes import NodePool, node_not_found_error
from regional.domain.rows import SHARD
from regional.domain.settings import Site
from serverlib.runtime.effects import Record

MIN_NODES, MIN_DEVICES = 1, 2
"""The circuit breaker always allows this many automatic quarantines, however small the pool."""
MAX_FAILED_DEVICES = 128
"""For each node. A node names its own devices, so it could otherwise add records without end."""


@dataclass(eq=False)
class Quarantines:
    """Starts and ends quarantines. Each change is recorded in the change log."""

    site: Site
    effects: EffectBuffer
    pool: NodePool
    store: HealthStore

    def __post_init__(self) -> None:
        self._checked_ms: dict[tuple[str, str], int] = {}

    def impose(self, node_id: str, cause: Incident, *, force: bool = False) -> bool:
        """Quarantine the node or device of a stored incident. Return whether it is quarantined.

        With `force`, the circuit breaker is ignored.
        """
        store = self.store
        device = cause.device
        now_ms = self.effects.now.utc_ms
        record, base_ms = store.record(node_id), self.site.health.quarantine_ms
        if (row := store.quarantines.get((node_id, device))) is not None:
            if 0 < row.until_ms < now_ms + base_ms:
                store.set_quarantine(node_id, device, changed(row, until_ms=now_ms + base_ms))
            return True
        if not force and self._is_breaker_open(for_devices=bool(device)):
            if device not in record.held:
                store.update(node_id, held={**record.held, device: cause})
                text = f"{cause.reason}; not quarantined, because too much of the pool already is"
                self.effects.emit(Alarm(kind="node_suspected", message=text, node=node_id))
                self._report(node_id, device, HealthState.SUSPECT, self.site.region, text)
            return False
        own = (each for each in record.incidents if each.proven and each.device == device)
        length_ms = min(HALF_LIFE_MS, base_ms * 4 ** max(0, total_weight(own, now_ms) - 1))
        self._start(node_id, device, self.site.region, cause.reason, now_ms + round(length_ms))
        kind = "device_quarantined" if device else "node_quarantined"
        self.effects.emit(Alarm(kind=kind, message=cause.reason, node=node_id))
        return True

    def limit_devices(self, node_id: str, device: str) -> bool:
        """Quarantine a node for its operator if this failed device is one too many. Return that."""
        record = self.store.record(node_id)
        failed = {device, *record.held, *record.probation}
        failed.update(uuid for node, uuid in self.store.quarantines if node == node_id)
        if len(failed - {""}) <= MAX_FAILED_DEVICES:
            return False
        row = self.store.quarantines.get((node_id, ""))
        if row is None or row.until_ms:
            reason = f"over {MAX_FAILED_DEVICES} of its devices have failed"
            self._start(node_id, "", self.site.region, reason, until_ms=0)
        return True

    def _is_breaker_open(self, *, for_devices: bool) -> bool:
        nodes, share = self.pool.nodes, self.site.health.max_quarantined
        if for_devices:
            size = sum(len(node.hello.capability.devices) for node in nodes.values())
            limit = max(MIN_DEVICES, int(share * size))
        else:
            limit = max(MIN_NODES, int(share / 2 * self.pool.count_connected()))
        rows = (row for row in self.store.quarantines.values() if row.node in nodes)
        return sum(bool(r.until_ms) and bool(r.device) == for_devices for r in rows) >= limit

    def review(self) -> None:
        """Return the nodes whose quarantine is over, and request a check of such devices."""
        now_ms = self.effects.now.utc_ms
        for key, row in list(self.store.quarantines.items()):
            node = self.pool.connected(row.node)
            if node is None or not 0 < row.until_ms <= now_ms:
                continue
            is_due = now_ms - self._checked_ms.get(key, 0) >= self.site.health.quarantine_ms
            if not row.device:
                self._start_probation(row, "its quarantine is over")
            elif is_due:
                self._checked_ms[key] = now_ms
                self.pool.send(row.node, CheckDevices(devices=(row.device,)))

    def on_check_passed(self, node_id: str, device: str) -> None:
        """Return a device if its quarantine is over."""
        row, now_ms = self.store.quarantines.get((node_id, device)), self.effects.now.utc_ms
        if row is not None and 0 < row.until_ms <= now_ms:
            self._start_probation(row, "it passed its check")

    def on_request(self, request: QuarantineNode | ReleaseNode) -> None:
        """Apply an operator's decision. A release also clears the history of what it releases."""
        node_id, store = request.node, self.store
        node, device = self.pool.nodes.get(node_id), ""
        allocation = self.pool.allocation(node_id)
        is_known = node is not None or (node_id, "") in store.quarantines
        if not (is_known or allocation.is_known or allocation.is_in_use):
            self.effects.fail(request, node_not_found_error(node_id))
            return
        if request.device:
            devices = node.hello.capability.devices if node is not None else ()
            names = {name: d.uuid for d in devices for name in (str(d.index), d.uuid)}
            device = names.get(request.device, request.device)
            if request.device not in names and (node_id, device) not in store.quarantines:
                text = f"device: {node_id} has no device {request.device[:60]!r}."
                remedy = "Give an index or UUID from `intertie pool devices -o wide`."
                self.effects.fail(request, error(Reason.NOT_FOUND, text, remedy=remedy))
                return
        row = store.quarantines.get((node_id, device))
        if isinstance(request, ReleaseNode):
            self._release(request, device)
            if node is not None and not device:
                self.pool.expect_devices(node)
        elif row is None or row.until_ms:
            self._start(node_id, device, request.actor, request.reason, until_ms=0)
        self.effects.reply(request, node_id, result=node_id)

    def _start(self, node_id: str, device: str, by: str, reason: str, until_ms: int) -> None:
        now_ms, record = self.effects.now.utc_ms, self.store.record(node_id)
        row = Quarantined(
            node=node_id, device=device, since_ms=now_ms, by=by, reason=reason, until_ms=until_ms
        )
        self.store.set_quarantine(node_id, device, row)
        self.store.update(
            node_id, held=without(record.held, device), probation=without(record.probation, device)
        )
        self._report(node_id, device, HealthState.QUARANTINED, by, reason)

    def _start_probation(self, row: Quarantined, reason: str) -> None:
        until_ms = self.effects.now.utc_ms + self.site.health.probation_ms
        probation = {**self.store.record(row.node).probation, row.device: until_ms}
        self.store.update(row.node, probation=probation)
        self.store.set_quarantine(row.node, row.device, None)
        self._checked_ms.pop((row.node, row.device), None)
        self._report(row.node, row.device, HealthState.PROBATION, self.site.region, reason)

    def _release(self, request: ReleaseNode, device: str) -> None:
        node_id, record = request.node, self.store.record(request.node)
        self.store.update(
            node_id,
            incidents=tuple(each for each in record.incidents if each.device != device),
            held=without(record.held, device),
            probation=without(record.probation, device),
        )
        if (node_id, device) in self.store.quarantines:
            self.store.set_quarantine(node_id, device, None)
            self._report(node_id, device, HealthState.OK, request.actor, request.reason)

    def _report(self, node_id: str, device: str, state: HealthState, by: str, reason: str) -> None:
        what = "released" if state is HealthState.OK else state.value.lower()
        fact = {"node": node_id, what: reason, "by": by} | ({"device": device} if device else {})
        self.effects.emit(Record(SHARD, node_id, self.site.region, fact))
        self.effects.emit(
            HealthChanged(node_id, device, state, by, reason, self.effects.now.utc_ms)
        )


def without[V](by_device: Mapping[str, V], device: str) -> dict[str, V]:
    """Return a copy of a mapping without one device."""
    return {key: value for key, value in by_device.items() if key != device}
