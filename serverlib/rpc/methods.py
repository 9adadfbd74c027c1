"""Who may call each method, and which calls are audited, as the markers in proto/ declare it.

A server refuses to register a method that is missing here. Access to individual projects and
regions is checked in `layers.authorization`, and access within a project in
`federation.server.ownership`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from intertie.api.declared_calls import CALLS
from intertie.identity.spiffe import Role
from intertie.model.gateway import Scope


class GatewayRule(NamedTuple):
    """The roles that may call a method of a gateway, and the capabilities that permit it."""

    roles: frozenset[Role]
    scopes: frozenset[Scope]


@dataclass(frozen=True, slots=True)
class AuditRule:
    """What to record for one method. Only listed fields are, so a secret never is by accident.

    Attributes:
        subject: The request field that names the target. If it is empty, the response's field is
            used.
        reason: The request field with the caller's reason.
        details: Additional request fields.
        exempt_role: Calls with this role are not audited.
        on_success_only: Record only successful calls. Used where anyone could flood the log.
        results: With `on_success_only`, response fields to record instead of `details`.
    """

    subject: str = "name"
    reason: str = "reason"
    details: tuple[str, ...] = ()
    exempt_role: Role | None = None
    on_success_only: bool = False
    results: tuple[str, ...] = ()


def _having(marker: str) -> dict[str, Any]:
    return {method: call[marker] for method, call in CALLS.items() if marker in call}


def _roles(marker: str) -> dict[str, frozenset[Role]]:
    return {method: frozenset(map(Role, names)) for method, names in _having(marker).items()}


def _audit_rule(values: Mapping[str, Any]) -> AuditRule:
    exempt_role = values["exempt_role"] and Role(values["exempt_role"])
    return AuditRule(**{**values, "exempt_role": exempt_role})


STANDARD_METHODS: Mapping[str, frozenset[Role]] = dict.fromkeys(
    (
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/List",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ),
    frozenset(Role) - {Role.ANONYMOUS},
)
"""The services of gRPC itself, which every server has."""

METHODS: Mapping[str, frozenset[Role]] = {**_roles("roles"), **STANDARD_METHODS}
REGION_METHODS: Mapping[str, frozenset[Role]] = {**METHODS, **_roles("region_roles")}
"""A region serves some methods of the federation to other roles, such as blobs to its nodes."""
GATEWAY_RULES: Mapping[str, GatewayRule] = {
    method: GatewayRule(roles, frozenset(map(Scope, CALLS[method]["gateway_scopes"])))
    for method, roles in _roles("gateway_roles").items()
}
"""A gateway refuses all other methods."""

RUN_GATEWAY_METHODS = frozenset(_having("from_run"))
RUN_METHODS = frozenset(method for method in RUN_GATEWAY_METHODS if ".regional." not in method)
"""All that a run may call for its user (ADR 45). Each must hide what the run has not submitted."""
PARTNER_METHODS = frozenset(_having("at_partner"))
"""All that a region calls at a partner, and at the gateways of a partner's regions."""

AUDIT_RULES: Mapping[str, AuditRule] = {
    method: _audit_rule(values)
    for method, values in _having("audit").items()
    if "audit_only_runs" not in CALLS[method]
}
RUN_AUDIT_RULES: Mapping[str, AuditRule] = {
    method: AuditRule(values["subject"])
    for method, values in _having("audit").items()
    if method in RUN_METHODS
}
"""No change is exempt if a run makes it, because the operator of its node could be the caller."""
