"""Turn the incidents of a node or device into a failure rate, a score and a state.

The rate is the Gamma-Poisson estimate of `NodeHistory`. Incidents and observation time both lose
half of their weight in a week. All timestamps are UTC milliseconds.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from intertie.base.values import Value, field
from intertie.model.health import HealthState
from intertie.model.units import HOUR_MS
from regional.domain.derived_tags import LONG_RUN_HOURS, NodeHistory

HALF_LIFE_MS = 7 * 24 * HOUR_MS
WATCH_WEIGHT, SUSPECT_WEIGHT = 0.25, 1.5
PROJECT_WEIGHT = 1.0
"""The most that the unproven failures of one project add. It is below `SUSPECT_WEIGHT`."""
SUSPECT_RISK, MAX_RISK = 6, 9
_RETENTION_MS = 5 * HALF_LIFE_MS
_SAME_EVENT_MS = 10_000
_MAX_INCIDENTS, _MAX_PER_PROJECT = 32, 8


class Incident(Value, frozen=True, kw_only=True):
    """Something that counts against a node, or against its device with UUID `device`.

    Attributes:
        weight: 1 for a failure of this node, and 1/N for an unexplained failure of N nodes.
        proven: Whether the evidence comes from a device, the kernel or the region. A task can
            cause all other incidents on purpose.
        project: The project of the guest run that failed, if any.
        source: Identifies the cause, so that it is counted once.
        task: A digest of the failed task's name and command.
        signature: The signature of the task's failure.
        blames_node: Whether it counts towards the quarantine of the node.
    """

    at_ms: int
    reason: str
    weight: float = 1.0
    device: str = ""
    proven: bool = True
    project: str = ""
    source: str = ""
    task: str = ""
    signature: str = ""
    blames_node: bool = False

    def weight_at(self, now_ms: int) -> float:
        """Return the weight after decay."""
        return self.weight * math.exp2(-max(0, now_ms - self.at_ms) / HALF_LIFE_MS)


class HealthRecord(Value, frozen=True, kw_only=True):
    """The stored history of a node. The mappings are by device UUID, with "" for the node.

    Attributes:
        since_ms: The start of the observation.
        probation: When each probation ends.
        held: The incidents whose quarantine the circuit breaker prevents.
        seen_errors: The IDs in the node's last `DeviceReport`.
    """

    node: str
    since_ms: int
    incidents: tuple[Incident, ...] = ()
    probation: Mapping[str, int] = field(default_factory=dict)
    held: Mapping[str, Incident] = field(default_factory=dict)
    seen_errors: tuple[str, ...] = ()

    def incidents_of(self, device: str) -> list[Incident]:
        """Return the incidents of a device. Those of the node include all of its devices."""
        return [each for each in self.incidents if not device or each.device == device]


class Assessment(Value, frozen=True):
    """The result of `assess`. `risk` is 0 without incidents, and grows by 2 as the rate doubles."""

    state: HealthState
    score: float
    risk: int


def total_weight(incidents: Iterable[Incident], now_ms: int) -> float:
    """Sum incidents in order of time. Errors of several devices at one moment count as one."""
    total, last_ms = 0.0, -_SAME_EVENT_MS
    unproven: dict[str, float] = {}
    for incident in incidents:
        weight = incident.weight_at(now_ms)
        if not incident.proven:
            unproven[incident.project] = unproven.get(incident.project, 0) + weight
        elif not incident.device:
            total += weight
        elif incident.at_ms - last_ms >= _SAME_EVENT_MS:
            total, last_ms = total + weight, incident.at_ms
    return total + sum(min(PROJECT_WEIGHT, weight) for weight in unproven.values())


def history_of(incidents: Iterable[Incident], since_ms: int, now_ms: int) -> NodeHistory:
    """Return the decayed failures and hours of observation."""
    observed = 1 - math.exp2(-max(0, now_ms - since_ms) / HALF_LIFE_MS)
    hours = observed * HALF_LIFE_MS / HOUR_MS / math.log(2)
    return NodeHistory(hours=hours, failures=total_weight(incidents, now_ms))


def score_of(history: NodeHistory) -> float:
    """Return the chance that a 72-hour run meets no failure, relative to a clean history."""
    clean = NodeHistory(hours=history.hours).survival_probability(LONG_RUN_HOURS)
    return round(history.survival_probability(LONG_RUN_HOURS) / clean, 3)


def assess(record: HealthRecord, device: str, now_ms: int) -> Assessment:
    """Assess a device, or the node if `device` is empty. This ignores quarantines."""
    history = history_of(record.incidents_of(device), record.since_ms, now_ms)
    risk = min(MAX_RISK, round(2 * math.log2(history.rate / NodeHistory(history.hours).rate)))
    if device in record.held:
        state, risk = HealthState.SUSPECT, MAX_RISK
    elif record.probation.get(device, 0) > now_ms:
        state, risk = HealthState.PROBATION, max(risk, SUSPECT_RISK)
    elif history.failures >= SUSPECT_WEIGHT:
        state = HealthState.SUSPECT
    else:
        state = HealthState.WATCH if history.failures >= WATCH_WEIGHT else HealthState.OK
    return Assessment(state, score_of(history), risk)


def prune_incidents(incidents: Sequence[Incident], now_ms: int) -> tuple[Incident, ...]:
    """Keep the newest incidents. Unproven ones never displace proven ones."""
    kept: list[Incident] = []
    by_proof, by_project = Counter[bool](), Counter[str]()
    for incident in reversed(incidents):
        if not incident.proven:
            by_project[incident.project] += 1
            if by_project[incident.project] > _MAX_PER_PROJECT:
                continue
        by_proof[incident.proven] += 1
        if by_proof[incident.proven] <= _MAX_INCIDENTS and now_ms - incident.at_ms < _RETENTION_MS:
            kept.append(incident)
    return tuple(reversed(kept))
