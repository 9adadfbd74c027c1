"""Collect the evidence about nodes and devices, and move runs away from failing devices."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.failure import Diagnosis, EvidenceSource, Failure
from intertie.model.health import CheckDevices, DeviceError, DeviceReport
from intertie.model.pool import Device
from intertie.model.states import FailureClass, Outcome, Party
from intertie.model.units import DAY_MS
from regional.domain.effects import EffectBuffer
from regional.domain.health.attribution import attribute, is_same_failure, quarantine_reason
from regional.domain.health.peers import find_outliers
from regional.domain.health.quarantine import Quarantines, without
from regional.domain.health.score import Incident
from regional.domain.health.store import HealthStore
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.runs.credits import UNPROVEN_FAULT_PERCENT
from regional.domain.runs.run import RegionRank, RunStopper, StopIntent
from regional.domain.settings import Site

REVIEW_MS, DECAY_MS = 5_000, 300_000
OUTLIER_REVIEWS = 3
"""A device must differ from its peers in this many reviews in a row."""
_LOST_DEVICE_CODE = "lost"


@dataclass(eq=False)
class HealthController:
    """Turns device errors, failed runs, outages and telemetry into incidents and quarantines."""

    site: Site
    effects: EffectBuffer
    pool: NodePool
    ranks_of: Callable[[RegionRank], Sequence[RegionRank]]
    stop_rank: RunStopper

    def __post_init__(self) -> None:
        self.store = HealthStore(self.site, self.effects, self.pool)
        self.quarantines = Quarantines(self.site, self.effects, self.pool, self.store)
        self._review_ns = self._decayed_ms = 0
        self._outliers: dict[tuple[str, str], int] = {}

    def on_connect(self, node: PoolNode, previous: PoolNode | None) -> None:
        """Count an outage, and apply the stored health to a node before it joins the pool."""
        if previous is not None:
            self._record_missing_devices(node, previous)
        if previous is not None and previous.unknown and not previous.is_leaving:
            has_rebooted = previous.hello.boot_id != node.hello.boot_id
            reason, weight = ("rebooted", 1.0) if has_rebooted else ("was unreachable", 0.2)
            now_ms = self.effects.now.utc_ms
            self.store.add(node.id, Incident(at_ms=now_ms, reason=f"it {reason}", weight=weight))
        self.store.apply(node)

    def _record_missing_devices(self, node: PoolNode, previous: PoolNode) -> None:
        """Show the devices that a restarted agent no longer finds. The operator may intend it."""
        present = {device.uuid for device in node.hello.capability.devices}
        missing = [d.index for d in previous.hello.capability.devices if d.uuid not in present]
        if missing:
            reason = f"devices missing after a restart: {', '.join(map(str, missing))}"
            self.store.add(
                node.id, Incident(at_ms=self.effects.now.utc_ms, reason=reason, weight=0.5)
            )

    # --- device errors ---------------------------------------------------------------------------

    def on_device_report(self, node: PoolNode, report: DeviceReport) -> None:
        """Quarantine devices with new errors, and return those that passed a check."""
        seen = self.store.record(node.id).seen_errors
        self.store.update(node.id, seen_errors=tuple(each.id for each in report.errors))
        devices = {device.uuid: device for device in node.hello.capability.devices}
        for each in report.errors:
            if each.id not in seen and each.device in devices:
                self._on_device_error(node, devices[each.device], each)
        for device in report.passed:
            self.quarantines.on_check_passed(node.id, device)

    def _on_device_error(self, node: PoolNode, device: Device, found: DeviceError) -> None:
        reason = f"device {device.index} ({device.model}) on {node.id}: {found.message}"
        incident = Incident(at_ms=self.effects.now.utc_ms, reason=reason, device=device.uuid)
        if self.quarantines.limit_devices(node.id, device.uuid):
            self._move_runs(node.id, incident, fatal=found.fatal)
            return
        is_held = device.uuid in self.store.record(node.id).held
        if not is_held and (node.id, device.uuid) not in self.store.quarantines:
            self.store.add(node.id, incident)
        # No run can use a lost device, so the circuit breaker would gain nothing by keeping it.
        if self.quarantines.impose(node.id, incident, force=found.code == _LOST_DEVICE_CODE):
            self._move_runs(node.id, incident, fatal=found.fatal)

    def _move_runs(self, node_id: str, cause: Incident, *, fatal: bool) -> None:
        for run in self.pool.runs_on(node_id):
            if cause.device in run.placement.device_uuids:
                self._move(run, cause, fatal=fatal)

    def _move(self, run: RegionRank, cause: Incident, *, fatal: bool) -> None:
        """Stop a rank. The other ranks follow it, and the task resumes from its checkpoint."""
        if fatal or run.native:  # An evicted native run would not start again.
            request = StopIntent(
                outcome=Outcome.FAILED,
                failure_class=FailureClass.HARDWARE,
                cause=Party.REGION,
                reason=cause.reason,
                diagnosis=Diagnosis(
                    failure_class=FailureClass.HARDWARE,
                    confidence=1.0,
                    source=EvidenceSource.DEVICE,
                    summary=cause.reason,
                    device=cause.device,
                    at_ms=cause.at_ms,
                ),
                # After a fatal error, the task could write a checkpoint from corrupt memory.
                notice_ms=0 if fatal else -1,
            )
            self.stop_rank(run, request)
            return
        reason = f"{cause.reason}, so the run saves a checkpoint and moves"
        request = StopIntent(  # The task's own load may have caused it, such as by overheating.
            outcome=Outcome.EVICTED,
            cause=Party.REGION,
            reason=reason,
            credit_percent=UNPROVEN_FAULT_PERCENT,
        )
        for rank in self.ranks_of(run):  # All ranks must save together.
            if rank.is_live:
                self.stop_rank(rank, request)

    # --- failed runs -----------------------------------------------------------------------------

    def on_placement_end(self, run: RegionRank, outcome: Outcome, failure: Failure | None) -> None:
        """Check the devices that a rank leaves, and attribute its failure."""
        self._check_after(run)
        if outcome is Outcome.SUCCEEDED and run.node in self.store.records:
            self._clear_blame(run.node)
        found = attribute(run, failure, self.effects.now.utc_ms) if failure else None
        if found is None:
            return
        incident, is_shared = found
        if is_shared:
            for node_id in sorted({run.node, *(rank.node for rank in self.ranks_of(run))} - {""}):
                self.store.add(node_id, incident)
            return
        if not incident.proven and self._blames_task(run.node, incident):
            incident = changed(incident, weight=0.0, blames_node=False)
        self.store.add(run.node, incident)
        if reason := quarantine_reason(self.store.record(run.node).incidents, incident.at_ms):
            cause = Incident(at_ms=incident.at_ms, reason=reason)
            self._clear_blame(run.node)
            self.store.add(run.node, cause)
            self.quarantines.impose(run.node, cause)

    def _check_after(self, run: RegionRank) -> None:
        node, devices = self.pool.connected(run.node), run.placement.device_uuids
        if devices and node is not None and run.has_started and not run.resources.sharing:
            self.pool.send(run.node, CheckDevices(devices=devices))

    def _clear_blame(self, node_id: str) -> None:
        incidents = self.store.record(node_id).incidents
        if any(each.blames_node for each in incidents):
            cleared = tuple(changed(each, blames_node=False) for each in incidents)
            self.store.update(node_id, incidents=cleared)

    def _blames_task(self, node_id: str, new: Incident) -> bool:
        """Return whether the task failed in the same way elsewhere, and clear those incidents."""
        found = False
        for other, record in list(self.store.records.items()):
            if other != node_id and any(is_same_failure(new, i) for i in record.incidents):
                found = True
                incidents = tuple(
                    changed(i, weight=0.0, blames_node=False) if is_same_failure(new, i) else i
                    for i in record.incidents
                )
                self.store.update(other, incidents=incidents)
        return found

    # --- periodic review -------------------------------------------------------------------------

    def on_heartbeat(self) -> None:
        """Periodically end quarantines, compare devices with their peers, and decay scores."""
        now, policy = self.effects.now, self.site.health
        if now.boot_ns < self._review_ns:
            return
        self._review_ns = now.boot_ns + min(REVIEW_MS, policy.quarantine_ms // 2) * NS_PER_MS
        self.quarantines.review()
        if self.pool.backoffs.expire(now):
            self.pool.on_capacity_change()
        self._compare_peers()
        for node in self.pool.nodes.values():
            if self.pool.count_connected_time(node):
                self.store.update(node.id)
        for node_id, record in list(self.store.records.items()):
            for cause in record.held.values():
                self._review_held(node_id, cause)
        if abs(now.utc_ms - self._decayed_ms) >= DECAY_MS:
            self._decayed_ms = now.utc_ms
            for node_id in list(self.store.records):
                self.store.update(node_id)

    def _review_held(self, node_id: str, cause: Incident) -> None:
        """Impose a held quarantine if the breaker has closed, or drop it after a probation."""
        if self.effects.now.utc_ms - cause.at_ms >= self.site.health.probation_ms:
            self.store.update(node_id, held=without(self.store.record(node_id).held, cause.device))
        elif self.quarantines.impose(node_id, cause):
            self._move_runs(node_id, cause, fatal=False)

    def _compare_peers(self) -> None:
        before = self._outliers
        self._outliers = {}
        now_ms = self.effects.now.utc_ms
        for node_id, uuid, reason in find_outliers(self.pool.nodes.values()):
            count = self._outliers[node_id, uuid] = before.get((node_id, uuid), 0) + 1
            if count >= OUTLIER_REVIEWS:
                devices = self.pool.nodes[node_id].hello.capability.devices
                index = next(device.index for device in devices if device.uuid == uuid)
                incident = Incident(
                    at_ms=now_ms,
                    reason=f"device {index} is {reason}",
                    weight=0.5,
                    device=uuid,
                    source=f"peers/{uuid}/{now_ms // DAY_MS}",
                )
                self.store.add(node_id, incident)
