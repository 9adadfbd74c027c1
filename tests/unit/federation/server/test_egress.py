"""The federation's own check of egress: every replica on the way counts."""

from contextvars import copy_context
from typing import Any

import pytest

from federation.server.policy.egress import Egress
from intertie.errors import IntertieError, Reason
from intertie.model.inputs import digest_of
from intertie.model.spec import DataItem, Residency
from intertie.pki.identity import Identity
from intertie.pki.spiffe import parse
from intertie.residency import EMPTY_POLICY, Policy, TransferRule
from intertie.transport.call import set_forwarder_jurisdiction
from tests.support.clock import FakeClock
from tests.support.federation import CoreHarness, make_spec

TD = "intertie.example"
ANN = Identity.of(
    parse(f"spiffe://{TD}/project/demo/ann", TD), serial="1", not_before_ms=0, not_after_ms=1
)
WITHIN = Residency(within=("DE",))
A = "a" * 64


def egress(link: str | None = None, policy: Policy = EMPTY_POLICY) -> Egress:
    return Egress(
        relay="DE/DE-HE",
        readers={"demo": "DE"},
        policy=lambda: policy,
        jurisdiction_of={"eu": "DE/DE-BE"}.__getitem__,
        clock=FakeClock(),
        session_forwarded_by=lambda _: link,
    )


def refused(check: Egress, task: Any, passing: str | None) -> str:
    """The rule by which bytes may not go this way, empty if they may."""

    def call() -> str:
        if passing is not None:
            set_forwarder_jurisdiction(passing)
        try:
            check.check(task, "eu", ANN)
        except IntertieError as fault:
            return fault.metadata["rule"] if fault.reason is Reason.RESIDENCY_VIOLATION else "?"
        return ""

    return copy_context().run(call)


@pytest.mark.parametrize(
    ("passing", "rule"),
    [(None, ""), ("DE/DE-BY", ""), ("US", "within DE"), ("", "undeclared relay")],
)
def test_a_replica_that_passes_the_call_on_relays_too(
    harness: CoreHarness, passing: str | None, rule: str
) -> None:
    assert refused(egress(), harness.submit(make_spec(residency=WITHIN)), passing) == rule
    assert refused(egress(), harness.submit(make_spec()), passing) == "", "nothing is asked for"


@pytest.mark.parametrize(("link", "rule"), [("DE", ""), ("CN", "within DE")])
def test_a_replica_that_passes_the_region_s_link_on_relays_too(
    harness: CoreHarness, link: str, rule: str
) -> None:
    assert refused(egress(link), harness.submit(make_spec(residency=WITHIN)), None) == rule


def test_a_blob_of_classed_data_goes_by_no_replica_that_may_not_have_it(
    harness: CoreHarness,
) -> None:
    rule = TransferRule(name="x", data_classes=("personal",), source=("DE",), to=("DE",))
    law = Policy(data_classes=(("personal", "of people"),), rules=(rule,))
    item = DataItem(name="d", uri=f"sha256:{A}", size=5, at=("eu",))
    task = harness.submit(make_spec(data=(item,), residency=Residency(data_class="personal")))
    assert digest_of(item) == A

    def may_send(passing: str | None) -> bool:
        if passing is not None:
            set_forwarder_jurisdiction(passing)
        return egress(policy=law).may_send(task, A, "eu")

    assert copy_context().run(may_send, None)
    assert copy_context().run(may_send, "DE/DE-BY")
    assert not copy_context().run(may_send, "US")
    assert not copy_context().run(may_send, "")
