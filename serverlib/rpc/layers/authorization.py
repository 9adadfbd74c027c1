"""Authorization, which runs before the request is validated.

There are three checks, in order:
1. The caller's role may call the method (`serverlib.rpc.methods`).
2. On a region's own port, the peer belongs to that region. So no replica can forward a call to it.
3. The resource in the request belongs to the caller's project or region.

An error never reveals whether a resource exists.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from serverlib.rpc.call import Call

OWNED_BY: Mapping[Role, str] = {
    Role.PROJECT: "projects",
    Role.OPERATOR: "regions",
    Role.SCHEDULER: "regions",
}
"""For each role, the resource collection in which it may access only its own member."""


@dataclass(frozen=True, slots=True)
class AccessRule:
    """The roles that may call one method."""

    method: str
    roles: frozenset[Role]

    def check(self, caller: Identity) -> None:
        """Raise an error unless the caller has one of the roles."""
        if caller.role in self.roles:
            return
        if caller.role is Role.ANONYMOUS:
            raise error(
                Reason.UNAUTHENTICATED,
                f"{self.method} needs a client certificate.",
                remedy="Join first (intertie join), or set an identity in your context.",
            )
        allowed = ", ".join(sorted(self.roles))
        raise denied(f"{caller} may not call {self.method}; it is for: {allowed}.")


class AuthorizationLayer:
    """Enforces the authorization table.

    Args:
        methods: The allowed roles, by full method name.
        home_region: The region that this server belongs to, or None for the federation.
    """

    def __init__(
        self, methods: Mapping[str, frozenset[Role]], *, home_region: str | None = None
    ) -> None:
        self._rules = {method: AccessRule(method, roles) for method, roles in methods.items()}
        self._home_region = home_region

    def require_rows(self, methods: Iterable[str]) -> None:
        """Assert that the table has a rule for each method."""
        missing = sorted(method for method in methods if method not in self._rules)
        assert not missing, f"no row in the authorization table for {', '.join(missing)}"

    def enter(self, call: Call) -> None:
        """Reject an unauthorized call."""
        caller = call.identity
        self._rules[call.method].check(caller)
        if self._home_region is not None and call.peer.role is not Role.ANONYMOUS:
            self._check_home(call.peer)
        if caller.role in OWNED_BY and call.request is not None:
            for field in ("parent", "name"):
                name = getattr(call.request, field, None)
                if isinstance(name, str) and name:
                    check_relation(caller, name)

    def message(self, call: Call) -> None:
        """Do nothing. Handlers check stream messages with `check_relation`."""

    def leave(self, call: Call, code: str) -> None:
        """Do nothing."""

    def _check_home(self, caller: Identity) -> None:
        if caller.region != self._home_region:
            raise denied(f"{caller} does not belong to region {self._home_region}.")


def check_relation(caller: Identity, resource: str) -> None:
    """Raise PERMISSION_DENIED for a resource in another project or region than the caller's.

    Other collections, such as regions for a project member, are governed only by the method table.
    """
    collection = OWNED_BY.get(caller.role)
    if collection is None or not resource.startswith(f"{collection}/"):
        return
    own = caller.project if caller.role is Role.PROJECT else caller.region
    if resource.split("/", 2)[1] != own:
        raise denied(
            f"{caller} may not access {resource[:200]}; it is limited to {collection}/{own}."
        )


def denied_to_run(action: str) -> IntertieError:
    """Return PERMISSION_DENIED for a run. `action` is a phrase like "create a service"."""
    return error(
        Reason.PERMISSION_DENIED,
        f"A workspace or task may not {action}.",
        remedy="Do that from your own machine. Inside, you can submit tasks, and read or cancel "
        "those (docs/tasks/submit-from-inside.md).",
    )


def denied(message: str) -> IntertieError:
    """Return a PERMISSION_DENIED error."""
    return error(
        Reason.PERMISSION_DENIED,
        message,
        remedy="Use an identity with that permission, or ask an administrator.",
    )
