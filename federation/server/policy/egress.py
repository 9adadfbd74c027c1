"""The federation's own check before bytes leave it: of a task to a reader, of a blob to a region.

A replica's place is in its configuration, and so are those of readers: a project's by its id, an
administrator's as `admin/NAME`. The region checks the same again. Must not read any bytes.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from intertie.errors import Reason, error
from intertie.model.inputs import class_of, digest_of, items_of
from intertie.model.task import Task
from intertie.pki.identity import Identity
from intertie.pki.spiffe import Role
from intertie.ports import Clock
from intertie.residency import Policy, Stop, Want, day_of, may_leave, want_of
from intertie.transport.call import passed_by


@dataclass(frozen=True, slots=True)
class Egress:
    """See the module's text.

    Args:
        relay: jurisdiction path of this replica, empty if it has declared none.
        readers: jurisdiction paths by project, or by `admin/NAME`.
        policy: the one that holds.
        place_of: the jurisdiction of a region, empty if it is not known.
        clock: what expires goes by the day.
        link_passed_by: where the replica is that passes a region's link on, None if none does.
    """

    relay: str
    readers: Mapping[str, str]
    policy: Callable[[], Policy]
    place_of: Callable[[str], str]
    clock: Clock
    link_passed_by: Callable[[str], str | None] = lambda _: None

    def reader(self, who: Identity) -> str:
        """Where a caller reads; empty if that is not declared."""
        if who.role is Role.SCHEDULER:
            return self.place_of(who.region or "")
        if who.role is Role.ADMIN:
            return self.readers.get(f"admin/{who.name}", "")
        return self.readers.get(who.project or "", "")

    def relays(self) -> tuple[Stop, ...]:
        """The replicas that the bytes of the present call go through: us, and who passes it on."""
        passing = passed_by()
        ours = Stop("relay", self.relay)
        return (ours,) if passing is None else (ours, Stop("relay", passing))

    def check(self, task: Task, region: str, who: Identity) -> None:
        """Raise RESIDENCY_VIOLATION, naming the rule, unless the caller may have a task's bytes."""
        spec = task.spec
        if spec is None:
            return  # its region has the spec, and checks
        passing = self.link_passed_by(region)
        way = () if passing is None else (Stop("relay", passing),)
        stops = (*way, *self.relays(), Stop("reader", self.reader(who)))
        day = day_of(self.clock.now().utc_ms)
        ruling = may_leave(self.policy(), want_of(spec), self.place_of(region), stops, day)
        if ruling.allowed:
            return
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"Logs and outputs of {task.name} may not be read from here: {ruling.reason} "
            f"(rule: {ruling.rule}).",
            remedy="Read them where the task's residency allows it (docs/residency.md).",
            metadata={"rule": ruling.rule},
        )

    def may_send(self, task: Task, sha256: str, region: str) -> bool:
        """Whether the blob of a task's classed data may go from here to a region.

        Whatever the task says of copies there: a region that has one does not ask for it.
        """
        spec = task.spec
        assert spec is not None, "a live task holds its spec"
        basis, day = want_of(spec).basis, day_of(self.clock.now().utc_ms)
        relays = () if spec.residency.allow_relay else self.relays()[1:]
        stops = (*relays, Stop("region", self.place_of(region)))
        named = [item for _, item in items_of(spec) if digest_of(item) == sha256]
        wants = [Want(data_class=class_of(spec, item), basis=basis) for item in named]
        return all(may_leave(self.policy(), want, self.relay, stops, day).allowed for want in wants)
