"""Assignments that a region rejects."""

from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import parse_grant, sign_grants
from intertie.model.spec import Residency, TaskSpec, Tolerance
from intertie.model.token import Epoch
from intertie.wire.canonical import decode_spec, encode_spec
from serverlib.model.federation_session import Assign
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually


def _resigned(assign: Assign, signer: StatementSigner, **changes: Any) -> Assign:
    """Return the assignment with a modified grant, validly signed by `signer`."""
    grant = replace(parse_grant(assign.grant), **changes)
    (signed,) = sign_grants([grant.encode()], signer)
    return changed(
        assign,
        grant=signed.grant,
        grant_index=signed.index,
        proof=signed.proof,
        envelope=signed.envelope,
    )


def _assignment(assign: Assign, **changes: Any) -> Assign:
    return changed(assign, assignment=changed(assign.assignment, **changes))


def _other_key(assign: Assign, _: StatementSigner) -> Assign:
    return _resigned(assign, StatementSigner.from_seed(b"\7" * 32))


def _more_than_granted(assign: Assign, _: StatementSigner) -> Assign:
    grant = replace(parse_grant(assign.grant), resources={"cpu.held_core_ms": 10**15})
    return changed(assign, grant=grant.encode())


def _other_spec(assign: Assign, _: StatementSigner) -> Assign:
    """Replace the granted spec with a different valid one."""
    spec = decode_spec(assign.assignment.spec)
    other = changed(spec, run=changed(spec.run, command=("another", "program")))
    return _assignment(assign, spec=encode_spec(other))


CASES: dict[str, Callable[[Assign, StatementSigner], Assign]] = {
    "signed by another key": _other_key,
    "altered after signing": _more_than_granted,
    "for another region": lambda a, s: _resigned(a, s, region="us"),
    "for another epoch": lambda a, s: _resigned(a, s, epoch="1-2"),
    "for another project": lambda a, s: _resigned(a, s, project="audio"),
    "for another payer": lambda a, s: _assignment(a, payer="audio"),
    "for the region as payer": lambda a, s: _assignment(_resigned(a, s, payer="eu"), payer="eu"),
    "for another spec": _other_spec,
    "not valid any more": lambda a, s: _resigned(a, s, not_after_ms=1_000),
    "without an opaque principal": lambda a, s: _assignment(a, principal="a/b"),
    "with a variant that does not exist": lambda a, s: _assignment(a, variant=4),
}


@pytest.mark.parametrize("case", sorted(CASES))
async def test_invalid_grant_is_rejected(harness: RegionHarness, spec: TaskSpec, case: str) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    signer = harness.federation.signer
    altered = CASES[case]
    task = harness.federation.assign("eu", spec, altered=lambda a: altered(a, signer)).task
    ack = await harness.ack(task)
    assert (ack.accepted, ack.reason) == (False, "GRANT_INVALID")
    assert agent.runs == {}


async def test_grant_of_another_task_is_rejected(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    await harness.wait_connected()
    other = harness.federation.new_task()
    harness.federation.assign("eu", spec, altered=lambda a: _assignment(a, task=other))
    assert (await harness.ack(other)).reason == "GRANT_INVALID"


@pytest.mark.parametrize("corrupt", [lambda b: b[:-1], lambda b: b + b" ", lambda b: b"{}"])
async def test_non_canonical_spec_is_rejected(
    harness: RegionHarness, spec: TaskSpec, corrupt: Callable[[bytes], bytes]
) -> None:
    await harness.start()
    await harness.wait_connected()
    task = harness.federation.assign(
        "eu", spec, altered=lambda a: _assignment(a, spec=corrupt(a.assignment.spec))
    ).task
    assert (await harness.ack(task)).accepted is False


async def test_invalid_spec_is_rejected_despite_a_valid_grant(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    await harness.wait_connected()
    bad = encode_spec(changed(spec, tolerance=Tolerance(max_attempts=-4)))
    signer, digest = harness.federation.signer, sha256(bad).hexdigest()

    def granted(assign: Assign) -> Assign:
        return _resigned(_assignment(assign, spec=bad), signer, spec_sha256=digest)

    task = harness.federation.assign("eu", spec, altered=granted).task
    assert (await harness.ack(task)).reason == "INVALID_FIELD"


async def test_region_checks_residency_itself(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    await harness.wait_connected()
    bound = changed(spec, residency=Residency(within=("FR",)))
    task = harness.federation.assign("eu", bound).task
    ack = await harness.ack(task)
    assert (ack.accepted, ack.reason) == (False, "RESIDENCY_VIOLATION")


async def test_stale_epoch_is_rejected_and_the_newer_run_continues(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec, epoch=Epoch(1, 2)).task
    await eventually(lambda: harness.federation.ack(task), what="the first answer")
    harness.federation.assign("eu", spec, task=task, epoch=Epoch(1, 1))

    async def is_rejected() -> bool:
        return (await harness.ack(task)).reason == "STALE_TOKEN"

    await eventually(is_rejected, what="the rejection")
    assert len(agent.runs) == 1
