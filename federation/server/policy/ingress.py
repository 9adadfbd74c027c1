"""Decide where the payload of a task may be stored: at the federation, or at gateways.

Every replica is checked, not only those that handle the call: they share one store, a client or
region may fail over to any of them, and any of them may become the leader.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from federation.domain.membership.registry import RegionRecord
from federation.server.policy.egress import UserLocations, location_remedy
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.gateway import PAYLOAD_COPIES
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.rules.residency import Policy, ResidencyDecision, constraints_of, day_of
from intertie.rules.residency.payload import payload_violation, without_payload
from serverlib.blobs.root import is_digest
from serverlib.rpc.call import caller

MAX_GATEWAYS = 5
"""How many gateways a client may try."""


@dataclass(frozen=True, slots=True)
class Ingress:
    """Checks payloads against the locations of the replicas.

    Args:
        replicas: reads the jurisdiction paths by replica ID.
        submitters: the locations of users.
        regions: returns the jurisdiction paths by region ID.
        ranked: returns the regions that a project's task may use, best first.
        is_gateway_down: returns whether the federation cannot reach a region's gateway.
        is_gone: returns whether a region has left or was removed.
        policy: returns the current residency policy.
        clock: for transfer rules that expire.
    """

    replicas: Callable[[], Awaitable[Mapping[str, str]]]
    submitters: UserLocations
    regions: Callable[[], Mapping[str, str]]
    ranked: Callable[[str, TaskSpec], Sequence[RegionRecord]]
    is_gateway_down: Callable[[str], bool]
    is_gone: Callable[[str], bool]
    policy: Callable[[], Policy]
    clock: Clock

    async def destinations(
        self, project: str, spec: TaskSpec, policy: Policy | None = None
    ) -> tuple[list[str], bool]:
        """Return the regions to upload a payload to, and whether the federation may store it.

        There are no regions if the federation should store it: the task is not restricted, or an
        eligible region has no reachable gateway, and may depend on the relay.

        Raises:
            IntertieError: RESIDENCY_VIOLATION if the payload may be stored nowhere.
        """
        if not constraints_of(spec).is_restricted:
            return [], True
        eligible = self._eligible(project, spec, policy)
        gateways = [region.id for region in eligible if region.gateway is not None]
        gateways.sort(key=self.is_gateway_down)
        try:
            await self.check(project, changed(spec, payload=None), policy, eligible)
        except IntertieError as exc:
            if exc.reason is not Reason.RESIDENCY_VIOLATION or not gateways:
                raise
            return gateways[:MAX_GATEWAYS], False
        if len(gateways) < len(eligible) or any(map(self.is_gateway_down, gateways)):
            return [], True
        return gateways[:MAX_GATEWAYS], True

    async def check(
        self,
        project: str,
        spec: TaskSpec,
        policy: Policy | None = None,
        eligible: Sequence[RegionRecord] | None = None,
    ) -> tuple[str, ...]:
        """Return the jurisdictions that may have the payload only because of `allow_relay`.

        Args:
            project: The submitting project.
            spec: the task, with or without its payload.
            policy: a what-if policy to use instead of the current one.
            eligible: the regions that may store the payload, if the caller has ranked them.

        Raises:
            IntertieError: RESIDENCY_VIOLATION if there is one and the task does not allow it.
        """
        if spec.payload is not None:
            self._check_reference(project, spec, spec.payload)
            return ()
        if not constraints_of(spec).is_restricted:
            return ()
        relays: set[str] = set()
        for replica, path in sorted((await self.replicas()).items()):
            violation = self._violation(project, spec, path, policy)
            if violation is None:
                continue
            if not spec.residency.allow_relay:
                regions = self._eligible(project, spec, policy) if eligible is None else eligible
                gateways = [region.id for region in regions if region.gateway is not None]
                raise _refusal(replica, project, violation, gateways[:MAX_GATEWAYS])
            relays.add(path or "an undeclared jurisdiction")
        return tuple(sorted(relays))

    def _eligible(self, project: str, spec: TaskSpec, policy: Policy | None) -> list[RegionRecord]:
        ranked = self.ranked(project, spec)
        return [r for r in ranked if not self._violation(project, spec, r.jurisdiction, policy)]

    def _check_reference(self, project: str, spec: TaskSpec, ref: PayloadRef) -> None:
        """Check a task whose payload regions store. They validate the payload itself."""
        if without_payload(spec) != spec or not is_digest(ref.sha256):
            raise invalid(
                "payload",
                "needs a digest, and placeholders in all payload fields",
                remedy="Send the spec that StorePayload has returned.",
            )
        if not 1 <= len(ref.regions) <= PAYLOAD_COPIES:
            raise invalid("payload.regions", f"must name 1 to {PAYLOAD_COPIES} regions")
        if all(map(self.is_gone, ref.regions)):
            raise invalid("payload.regions", "have left the federation", remedy="Submit again.")
        for region in ref.regions:
            path = self.regions().get(region)
            if path is None or self._violation(project, spec, path, None):
                raise invalid("payload.regions", f"{region[:60]!r} may not store the payload")

    def _violation(
        self, project: str, spec: TaskSpec, path: str, policy: Policy | None
    ) -> ResidencyDecision | None:
        return payload_violation(
            policy or self.policy(),
            spec,
            replica=path,
            submitter=self.submitters.of_member(project, caller()),
            regions=self.regions(),
            day=day_of(self.clock.now().utc_ms),
        )


def _refusal(
    replica: str, project: str, violation: ResidencyDecision, gateways: Sequence[str]
) -> IntertieError:
    remedies = {
        "undeclared relay": "Ask an administrator to set `jurisdiction` for that replica",
        "undeclared submitter": location_remedy(project),
    }
    remedy = remedies.get(
        violation.rule, "Ask the operator of an eligible region to open a gateway"
    )
    message = (
        "The task's command, environment and files may not pass through federation replica"
        f" {replica}: {violation.reason}."
    )
    if gateways:
        remedy = f"Call UploadBlob and StorePayload at the gateway of {' or '.join(gateways)}"
    else:
        message += " No eligible region has a gateway to receive them."
    return error(
        Reason.RESIDENCY_VIOLATION,
        message,
        remedy=f"{remedy}, or set `residency.allow_relay: true` to have them stored there anyway.",
        metadata={"rule": violation.rule, "replica": replica},
    )
