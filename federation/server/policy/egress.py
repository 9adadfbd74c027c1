"""Check residency before the federation sends data to a reader or a region.

The region repeats the check independently.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from federation.domain.membership.registry import RegionRecord
from intertie.base.interfaces import Clock
from intertie.errors import Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.inputs import class_of, digest_of, items_of
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.rules.residency import Constraints, Hop, Policy, check_egress, constraints_of, day_of
from serverlib.rpc.call import forwarder_jurisdiction


@dataclass(frozen=True, slots=True)
class UserLocations:
    """Finds the locations of users. Only administrators can set any of the sources.

    Args:
        configured: Jurisdiction paths by project, `PROJECT/USER` or `admin/NAME`.
        of_project: Returns the location in a project's settings, or empty.
    """

    configured: Mapping[str, str]
    of_project: Callable[[str], str] = lambda _: ""

    def of_member(self, project: str, identity: Identity) -> str:
        """Return the location of a member of the project, or else of the project, or empty."""
        if identity.run is not None:  # It is in its region, wherever its user is.
            return identity.location
        own = ""
        if identity.project == project != "admin":
            own = self.configured.get(f"{project}/{identity.name}", "")
        if identity.project == project:
            own = own or identity.location
        return own or self.of_project(project) or self.configured.get(project, "")

    def of(self, identity: Identity) -> str:
        """Return the location of an administrator or a project member, or empty."""
        if identity.role is Role.ADMIN:
            return self.configured.get(f"admin/{identity.name}") or identity.location
        return self.of_member(identity.project, identity) if identity.project else ""


def location_remedy(project: str) -> str:
    """Return how a user without a location gets one."""
    if not project:
        return "Join again with a token that has --location"
    return f"Ask an administrator to run `intertie project update {project} --location COUNTRY`"


@dataclass(frozen=True, slots=True)
class FederationEgress:
    """Checks outgoing logs, outputs and blobs against the residency policy.

    Args:
        relay: Jurisdiction path of this replica, or empty if undeclared.
        readers: The locations of users.
        policy: Returns the current residency policy.
        jurisdiction_of: Returns a region's jurisdiction, or empty if unknown.
        clock: For transfer rules that expire.
        session_forwarded_by: Returns the jurisdiction of the standby that forwards a region's
            session, or None for a direct session.
    """

    relay: str
    readers: UserLocations
    policy: Callable[[], Policy]
    jurisdiction_of: Callable[[str], str]
    clock: Clock
    session_forwarded_by: Callable[[str], str | None] = lambda _: None

    def reader(self, identity: Identity) -> str:
        """Return the caller's jurisdiction, or empty if undeclared."""
        if identity.role is Role.SCHEDULER:
            return self.jurisdiction_of(identity.region or "")
        return self.readers.of(identity)

    def relays(self) -> tuple[Hop, ...]:
        """Return the replicas on the path of the current call: this one and any forwarder."""
        forwarder = forwarder_jurisdiction()
        local = Hop("relay", self.relay)
        return (local,) if forwarder is None else (local, Hop("relay", forwarder))

    def check(self, task: Task, region: str, identity: Identity) -> None:
        """Raise RESIDENCY_VIOLATION unless the caller may read the task's logs and outputs."""
        spec = task.spec
        if spec is None:
            return  # The region has the spec and does the check.
        forwarder = self.session_forwarded_by(region)
        session_hops = () if forwarder is None else (Hop("relay", forwarder),)
        stops = (*session_hops, *self.relays(), Hop("reader", self.reader(identity)))
        day = day_of(self.clock.now().utc_ms)
        check = partial(
            check_egress, self.policy(), constraints_of(spec), self.jurisdiction_of(region)
        )
        ruling = check(stops, day)
        if ruling.allowed:
            return
        remedy = _remedy(ruling.rule, identity)
        if check(stops[-1:], day).allowed:
            remedy = (
                f"Read them at the gateway of {region}, if it has one (docs/tasks/residency.md)."
            )
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"Logs and outputs of {task.name} may not be read from here: {ruling.reason} "
            f"(rule: {ruling.rule}).",
            remedy=remedy,
            metadata={"rule": ruling.rule},
        )

    def read_warnings(
        self, spec: TaskSpec, regions: Iterable[RegionRecord], identity: Identity
    ) -> tuple[str, ...]:
        """Return why the caller could not read the results if the task ran in these regions."""
        constraints, day = constraints_of(spec), day_of(self.clock.now().utc_ms)
        reader = Hop("reader", self.reader(identity))
        blocked: dict[str, list[str]] = {}
        for region in regions:
            relays = () if region.gateway is not None else self.relays()
            hops = (reader, *relays)
            ruling = check_egress(self.policy(), constraints, region.jurisdiction, hops, day)
            if not ruling.allowed:
                why = f"{ruling.reason}. {_remedy(ruling.rule, identity)}"
                blocked.setdefault(why, []).append(region.id)
        return tuple(
            f"you cannot read the logs and outputs of a run in {abbreviated(ids)}: {why}"
            for why, ids in blocked.items()
        )

    def may_send(self, task: Task, sha256: str, region: str) -> bool:
        """Return whether a task's blob with a data class may be sent to a region.

        Copies that the task declares in that region are ignored: a region that has a copy does not
        request the blob.
        """
        spec = task.spec
        assert spec is not None, "a live task holds its spec"
        basis, day = constraints_of(spec).basis, day_of(self.clock.now().utc_ms)
        relays = () if spec.residency.allow_relay else self.relays()[1:]
        stops = (*relays, Hop("region", self.jurisdiction_of(region)))
        inputs = [item for _, item in items_of(spec) if sha256 == digest_of(item)]
        constraints = [Constraints(data_class=class_of(spec, item), basis=basis) for item in inputs]
        return all(
            check_egress(self.policy(), want, self.relay, stops, day).allowed
            for want in constraints
        )


def _remedy(rule: str, identity: Identity) -> str:
    remedy = "Read them from a location that the task's residency allows"
    if rule == "undeclared reader":
        remedy = location_remedy(identity.project or "")
    return f"{remedy} (docs/tasks/residency.md)."
