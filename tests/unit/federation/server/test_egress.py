"""The federation's egress check covers every replica that the data passes through."""

from contextvars import copy_context
from typing import Any

import pytest

from federation.server.policy.egress import FederationEgress, UserLocations
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.identity.identity import Identity
from intertie.identity.spiffe import parse
from intertie.model.spec import DataItem, Residency
from intertie.rules.residency import EMPTY_POLICY, Policy, TransferRule
from serverlib.rpc.call import set_forwarder_jurisdiction
from tests.support.clock import FakeClock
from tests.support.federation import CoreHarness, make_spec

TD = "intertie.example"
ANN = Identity.of(
    parse(f"spiffe://{TD}/project/demo/ann", TD), serial="1", not_before_ms=0, not_after_ms=1
)
WITHIN = Residency(within=("DE",))
A = "a" * 64


def egress(session_hop: str | None = None, policy: Policy = EMPTY_POLICY) -> FederationEgress:
    return FederationEgress(
        relay="DE/DE-HE",
        readers=UserLocations({"demo": "DE"}),
        policy=lambda: policy,
        jurisdiction_of={"eu": "DE/DE-BE"}.__getitem__,
        clock=FakeClock(),
        session_forwarded_by=lambda _: session_hop,
    )


def refused(check: FederationEgress, task: Any, forwarder: str | None) -> str:
    """Return the rule that blocks the read, or empty if it is allowed."""

    def call() -> str:
        if forwarder is not None:
            set_forwarder_jurisdiction(forwarder)
        try:
            check.check(task, "eu", ANN)
        except IntertieError as exc:
            return exc.metadata["rule"] if exc.reason is Reason.RESIDENCY_VIOLATION else "?"
        return ""

    return copy_context().run(call)


@pytest.mark.parametrize(
    ("forwarder", "rule"),
    [(None, ""), ("DE/DE-BY", ""), ("US", "within DE"), ("", "undeclared relay")],
)
def test_standby_that_forwards_the_call_counts_as_a_relay(
    harness: CoreHarness, forwarder: str | None, rule: str
) -> None:
    assert refused(egress(), harness.submit(make_spec(residency=WITHIN)), forwarder) == rule
    assert refused(egress(), harness.submit(make_spec()), forwarder) == "", "no residency"


@pytest.mark.parametrize(("session_hop", "rule"), [("DE", ""), ("CN", "within DE")])
def test_standby_that_forwards_the_session_counts_as_a_relay(
    harness: CoreHarness, session_hop: str, rule: str
) -> None:
    assert refused(egress(session_hop), harness.submit(make_spec(residency=WITHIN)), None) == rule


@pytest.mark.parametrize("is_directory", [False, True])
def test_classified_blob_is_not_sent_through_a_forbidden_replica(
    harness: CoreHarness, is_directory: bool
) -> None:
    rule = TransferRule(name="x", data_classes=("personal",), source=("DE",), to=("DE",))
    policy = Policy(data_classes=(("personal", "of people"),), rules=(rule,))
    item = DataItem(name="d", uri=f"sha256:{A}", size=5, at=("eu",))
    if is_directory:
        item = changed(item, uri=f"{item.uri}/")
    task = harness.submit(make_spec(data=(item,), residency=Residency(data_class="personal")))

    def may_send(forwarder: str | None) -> bool:
        if forwarder is not None:
            set_forwarder_jurisdiction(forwarder)
        return egress(policy=policy).may_send(task, A, "eu")

    assert copy_context().run(may_send, None)
    assert copy_context().run(may_send, "DE/DE-BY")
    assert not copy_context().run(may_send, "US")
    assert not copy_context().run(may_send, "")
