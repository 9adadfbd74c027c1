"""Decide whether the federation may receive and store the payload of a task.

Every replica is checked, not only those that handle the call: they share one store, a client or
region may fail over to any of them, and any of them may become the leader.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import TaskSpec
from intertie.ports import Clock
from intertie.residency import Policy, ResidencyDecision, constraints_of, day_of
from intertie.residency.payload import payload_violation

_REMEDIES = {
    "undeclared relay": "Ask an administrator to set `jurisdiction` for that replica",
    "undeclared submitter": "Ask an administrator to add the project to `[readers]`",
}


@dataclass(frozen=True, slots=True)
class Ingress:
    """Checks payloads against the locations of the replicas.

    Args:
        replicas: reads the jurisdiction paths by replica ID.
        submitters: jurisdiction paths by project.
        regions: returns the jurisdiction paths by region ID.
        policy: returns the current residency policy.
        clock: for transfer rules that expire.
    """

    replicas: Callable[[], Awaitable[Mapping[str, str]]]
    submitters: Mapping[str, str]
    regions: Callable[[], Mapping[str, str]]
    policy: Callable[[], Policy]
    clock: Clock

    async def check(
        self, project: str, spec: TaskSpec, policy: Policy | None = None
    ) -> tuple[str, ...]:
        """Return the jurisdictions that may have the payload only because of `allow_relay`.

        Args:
            project: The submitting project.
            spec: the task, with or without its payload.
            policy: a what-if policy to use instead of the current one.

        Raises:
            IntertieError: RESIDENCY_VIOLATION if there is one and the task does not allow it.
        """
        if not constraints_of(spec).is_restricted:
            return ()
        relays: set[str] = set()
        for replica, path in sorted((await self.replicas()).items()):
            violation = payload_violation(
                policy or self.policy(),
                spec,
                replica=path,
                submitter=self.submitters.get(project, ""),
                regions=self.regions(),
                day=day_of(self.clock.now().utc_ms),
            )
            if violation is None:
                continue
            if not spec.residency.allow_relay:
                raise _refusal(replica, violation)
            relays.add(path or "an undeclared jurisdiction")
        return tuple(sorted(relays))


def _refusal(replica: str, violation: ResidencyDecision) -> IntertieError:
    remedy = _REMEDIES.get(
        violation.rule, "Use a federation whose replicas all satisfy the task's residency"
    )
    return error(
        Reason.RESIDENCY_VIOLATION,
        "The task's command, environment and files may not pass through federation replica"
        f" {replica}: {violation.reason}.",
        remedy=f"{remedy}, or set `residency.allow_relay: true` to have them stored there anyway.",
        metadata={"rule": violation.rule, "replica": replica},
    )
