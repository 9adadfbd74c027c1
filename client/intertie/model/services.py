"""Services, as the federation stores and returns them (docs/tasks/services.md, ADR 23).

A revision is an array that has no fixed size, and its replicas are that array's members.
proto/intertie/api/federation/v1/serving_service.proto documents every field.
"""

from enum import StrEnum

from intertie.base.values import Value
from intertie.model.run_conditions import StagingProgress
from intertie.model.service_routes import KeyUsage, ServiceTraffic
from intertie.model.spec import Replicas, ServiceProtocol


class RevisionState(StrEnum):
    """State of a revision. A service has at most one DEPLOYING and one SERVING revision."""

    DEPLOYING = "DEPLOYING"
    SERVING = "SERVING"
    RETIRED = "RETIRED"
    FAILED = "FAILED"


class ReplicaState(StrEnum):
    """State of a replica."""

    PENDING = "PENDING"
    STARTING = "STARTING"
    NOT_READY = "NOT_READY"
    READY = "READY"
    UNKNOWN = "UNKNOWN"
    STOPPING = "STOPPING"
    EVICTED = "EVICTED"
    LOST = "LOST"


class ScalingRule(StrEnum):
    """What decides the number of replicas in a region."""

    REACTIVE = "REACTIVE"
    LEARNED = "LEARNED"


class ScalingReason(StrEnum):
    """Why the reactive rule acts."""

    FIXED = "FIXED"
    DISABLED = "DISABLED"
    NOT_TRAINED = "NOT_TRAINED"
    TRAINING_FAILED = "TRAINING_FAILED"
    NO_SAVING = "NO_SAVING"
    LOAD_UNKNOWN = "LOAD_UNKNOWN"
    UNUSUAL_LOAD = "UNUSUAL_LOAD"
    REPLICAS_LIMITED = "REPLICAS_LIMITED"
    PEER_IS_WARM = "PEER_IS_WARM"


class ScalingStatus(Value, frozen=True, kw_only=True):
    """The rule that acts. `saving` includes waiting; the bill follows `replica_time_change`."""

    rule: ScalingRule = ScalingRule.REACTIVE
    reason: ScalingReason | None = None
    saving: float = 0.0
    replica_time_change: float = 0.0


class Revision(Value, frozen=True, kw_only=True):
    """One deployed version of a service. `message` describes its last failure."""

    number: int
    task: str
    state: RevisionState = RevisionState.DEPLOYING
    replicas: Replicas = Replicas()
    created_ms: int = 0
    message: str = ""
    failed_task: str = ""
    models: tuple[str, ...] = ()


class ServiceKey(Value, frozen=True, kw_only=True):
    """The name, the hash and the request limit of an API key. A limit of 0 means none."""

    id: str
    sha256: str
    created_ms: int = 0
    requests_per_minute: int = 0
    user: str = ""


class ServiceRegion(Value, frozen=True, kw_only=True):
    """A region that accepts requests for a service. Only `region` and `peers` are stored."""

    region: str
    peers: tuple[str, ...] = ()
    url: str = ""
    trust_pem: str = ""
    reachable: bool = False
    desired: int = 0
    in_flight: int = 0
    queued: int = 0
    scaling: ScalingStatus | None = None
    traffic: ServiceTraffic | None = None
    usage: tuple[KeyUsage, ...] = ()
    public_certificate: bool = False
    public: bool = False
    websockets: int = 0


class Replica(Value, frozen=True, kw_only=True):
    """A live task of a service. `age_ms` is the time in its current state."""

    task: str
    revision: int
    region: str
    state: ReplicaState
    age_ms: int = 0
    message: str = ""
    progress: StagingProgress | None = None


class Service(Value, frozen=True, kw_only=True):
    """A service. `replicas` and `settled` are observed, and are not stored."""

    project: str
    name: str
    protocol: ServiceProtocol = ServiceProtocol.HTTP
    revisions: tuple[Revision, ...] = ()
    keys: tuple[ServiceKey, ...] = ()
    regions: tuple[ServiceRegion, ...] = ()
    replicas: tuple[Replica, ...] = ()
    settled: bool = False
    user: str = ""

    @property
    def path(self) -> str:
        """`PROJECT/NAME`, which identifies the service in URLs and in the store."""
        return f"{self.project}/{self.name}"

    @property
    def current(self) -> Revision | None:
        """The revision that scales with the load: the serving one, or else the first to deploy."""
        return self.revision(RevisionState.SERVING) or self.revision(RevisionState.DEPLOYING)

    @property
    def newest(self) -> Revision:
        """The revision that is being deployed, or else the serving one, or else the last."""
        return self.revision(RevisionState.DEPLOYING) or self.current or self.revisions[-1]

    @property
    def models(self) -> set[str]:
        """The model names of the serving revision and of the one that is being deployed."""
        live = (RevisionState.SERVING, RevisionState.DEPLOYING)
        return {model for each in self.revisions if each.state in live for model in each.models}

    def count_ready(self, region: str = "") -> int:
        """Return the number of ready replicas, in one region or in all."""
        return sum(
            r.state is ReplicaState.READY and region in ("", r.region) for r in self.replicas
        )

    def count_desired(self) -> int:
        """Return the number of replicas that it should have, even if no region can run them."""
        lowest = self.current.replicas.bounds[0] if self.current else 0
        return max(lowest, sum(site.desired for site in self.regions))

    def revision(self, state: RevisionState) -> Revision | None:
        """Return the newest revision in a state."""
        return next((each for each in reversed(self.revisions) if each.state is state), None)
