"""The authorization table covers every method and admits only the listed roles."""

import importlib
import pkgutil
import re
from collections.abc import Iterator

import pytest
from google.protobuf.descriptor import FileDescriptor, ServiceDescriptor
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

import intertie.api
from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.identity.identity import ANONYMOUS, Identity
from intertie.identity.spiffe import Role, parse
from serverlib.rpc.call import Call
from serverlib.rpc.layers.authorization import AccessRule, AuthorizationLayer, check_relation
from serverlib.rpc.methods import METHODS

TD = "intertie.example"
IDS = {
    Role.FEDERATION: f"spiffe://{TD}/federation/r1",
    Role.ADMIN: f"spiffe://{TD}/admin/ann",
    Role.PROJECT: f"spiffe://{TD}/project/genome/bob",
    Role.BILLING: f"spiffe://{TD}/billing/erp",
    Role.BILLING_READER: f"spiffe://{TD}/billing-reader/erp",
    Role.WITNESS: f"spiffe://{TD}/witness/w1",
    Role.SCHEDULER: f"spiffe://eu.{TD}/scheduler",
    Role.OPERATOR: f"spiffe://eu.{TD}/operator/olga",
    Role.NODE: f"spiffe://eu.{TD}/node/n1",
}


def identity(role: Role) -> Identity:
    if role is Role.ANONYMOUS:
        return ANONYMOUS
    return Identity.of(parse(IDS[role], TD), serial="1", not_before_ms=0, not_after_ms=1)


def files() -> Iterator[FileDescriptor]:
    """Yield every generated file under intertie.api, and those of gRPC's standard services."""
    yield health_pb2.DESCRIPTOR
    yield reflection_pb2.DESCRIPTOR
    for module in pkgutil.walk_packages(intertie.api.__path__, "intertie.api."):
        if module.name.endswith("_pb2"):
            yield importlib.import_module(module.name).DESCRIPTOR


def served_methods() -> set[str]:
    services: list[ServiceDescriptor] = []
    for file in files():
        services += file.services_by_name.values()
    return {
        f"/{service.full_name}/{method.name}" for service in services for method in service.methods
    }


def test_every_method_has_a_row_and_every_row_a_method() -> None:
    served = served_methods()
    assert served <= set(METHODS)
    # gRPC's own methods vary by version (Health.List), so only Intertie's must match exactly.
    assert {row for row in METHODS if row.startswith("/intertie.")} <= served


@pytest.mark.parametrize("method", sorted(METHODS))
def test_rule_admits_only_its_roles(method: str) -> None:
    rule = AccessRule(method, METHODS[method])
    for role in Role:
        if role in METHODS[method]:
            rule.check(identity(role))
            continue
        with pytest.raises(IntertieError) as caught:
            rule.check(identity(role))
        wanted = Reason.UNAUTHENTICATED if role is Role.ANONYMOUS else Reason.PERMISSION_DENIED
        assert caught.value.reason is wanted


def test_billing_reader_has_every_read_of_billing_and_changes_only_its_own_login() -> None:
    def methods(role: Role) -> set[str]:
        return {method.rpartition("/")[2] for method, roles in METHODS.items() if role in roles}

    verbs = ("Get", "List", "Pull", "Follow", "Read", "Watch", "Check", "WhoAmI", "ServerRefl")
    reads = {method for method in methods(Role.BILLING) if method.startswith(verbs)}
    own_login = {"RenewCertificate", "RevokeCredential", "CreateConsoleLink"}
    assert methods(Role.BILLING_READER) == reads | own_login


def test_billing_reads_metering_and_nothing_else() -> None:
    allowed = {method for method, roles in METHODS.items() if Role.BILLING in roles}
    own = {
        method for method in allowed if "/intertie.api.federation.v1.EnrollmentService/" in method
    }
    assert {method.rpartition("/")[2] for method in own} == {"RenewCertificate", "WhoAmI"}
    allowed -= own | {m for m in allowed if m.endswith(("/ListCredentials", "/RevokeCredential"))}
    services = {method.split("/")[1] for method in allowed}
    assert services == {
        "intertie.api.metering.v1.DisputeService",
        "intertie.api.metering.v1.FeedService",
        "intertie.api.metering.v1.MeteringService",
        "intertie.api.metering.v1.ReportService",
        "intertie.api.federation.v1.AccountService",
        "intertie.api.federation.v1.ConsoleService",
        "intertie.api.federation.v1.ProjectService",
        "grpc.health.v1.Health",
        "grpc.reflection.v1alpha.ServerReflection",
    }
    assert not any(re.search("Push|AddCheckpoint|ateProject", method) for method in allowed)


def test_anonymous_peers_can_only_enroll() -> None:
    open_methods = {method for method, roles in METHODS.items() if Role.ANONYMOUS in roles}
    assert {method.rpartition("/")[2] for method in open_methods} == {
        "RequestJoin",
        "GetJoin",
        "Enroll",
        "GetLoginSettings",
        "Login",
        "Refresh",
    }


def call_of(role: Role, request: object) -> Call:
    method = "/test.Echo/Say"
    call = Call(method, False, None, request, SystemClock().now())  # type: ignore[arg-type]  # the layer reads no context
    call.peer = call.identity = identity(role)
    return call


class Named:
    def __init__(self, name: str = "", parent: str = "") -> None:
        self.name = name
        self.parent = parent


@pytest.mark.parametrize(
    ("role", "request_", "allowed"),
    [
        (Role.PROJECT, Named(name="projects/genome/tasks/1"), True),
        (Role.PROJECT, Named(parent="projects/genome"), True),
        (Role.PROJECT, Named(name="projects/other/tasks/1"), False),
        (Role.PROJECT, Named(parent="projects/other"), False),
        (Role.PROJECT, Named(parent="projects/-"), False),
        (Role.PROJECT, Named(parent="projects/"), False),
        (Role.PROJECT, Named(name="projects/genome/tasks/1", parent="projects/other"), False),
        (Role.PROJECT, Named(name="projects/genome2/tasks/1"), False),
        (Role.PROJECT, Named(name="regions/us"), True),
        (Role.PROJECT, Named(), True),
        (Role.ADMIN, Named(name="projects/other/tasks/1"), True),
        (Role.OPERATOR, Named(name="regions/eu"), True),
        (Role.OPERATOR, Named(name="regions/us"), False),
        (Role.SCHEDULER, Named(name="regions/us"), False),
        (Role.PROJECT, object(), True),
    ],
)
def test_caller_can_access_only_its_own_resources(
    role: Role, request_: object, allowed: bool
) -> None:
    layer = AuthorizationLayer({"/test.Echo/Say": frozenset(Role)})
    call = call_of(role, request_)
    if allowed:
        layer.enter(call)
        return
    with pytest.raises(IntertieError) as caught:
        layer.enter(call)
    assert caught.value.reason is Reason.PERMISSION_DENIED


def test_check_relation_rejects_another_project() -> None:
    check_relation(identity(Role.PROJECT), "projects/genome/tasks/1")
    with pytest.raises(IntertieError, match="limited to projects/genome"):
        check_relation(identity(Role.PROJECT), "projects/x/tasks/1")


@pytest.mark.parametrize(("home", "allowed"), [("eu", True), ("us", False), (None, True)])
def test_a_regional_server_admits_its_own_region_only(home: str | None, allowed: bool) -> None:
    layer = AuthorizationLayer({"/test.Echo/Say": frozenset(Role)}, home_region=home)
    for role in (Role.NODE, Role.OPERATOR, Role.SCHEDULER):
        if allowed:
            layer.enter(call_of(role, Named()))
        else:
            with pytest.raises(IntertieError, match="does not belong to region us"):
                layer.enter(call_of(role, Named()))


def test_method_without_a_rule_fails_an_assertion() -> None:
    layer = AuthorizationLayer(METHODS)
    layer.require_rows(METHODS)
    with pytest.raises(AssertionError, match=r"no row .* /test\.New/Say"):
        layer.require_rows(["/test.New/Say"])
