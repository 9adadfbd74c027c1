"""Blob ownership, and the blobs that live tasks need in each region."""

from intertie.base.values import changed
from intertie.model.spec import FileRef, RunSpec, TaskSpec
from intertie.model.states import Outcome
from tests.support.federation import CoreHarness, make_spec

A, B = "a" * 64, "b" * 64


def spec_with(*digests: str) -> TaskSpec:
    files = tuple(FileRef(path=f"f{i}", sha256=d, size=5) for i, d in enumerate(digests))
    return make_spec(run=RunSpec(command=("true",), files=files))


def test_region_needs_blob_while_task_is_there(harness: CoreHarness) -> None:
    harness.connect()
    first = harness.submit(spec_with(A, A, B))
    needs = harness.core.blob_usage
    assert A in needs
    assert not needs.is_needed_at("eu", A)
    harness.place()
    assert needs.is_needed_at("eu", A)
    assert needs.is_needed_at("eu", B)
    assert not needs.is_needed_at("us", A)
    second = harness.run_task(spec_with(A))
    harness.end(first)
    assert needs.is_needed_at("eu", A)
    assert not needs.is_needed_at("eu", B)
    harness.end(second, Outcome.EVICTED)
    assert not needs.is_needed_at("eu", A)
    assert A in needs
    harness.cancel(second)
    assert A not in needs


def test_blob_usage_survives_restart(harness: CoreHarness) -> None:
    harness.run_task(spec_with(A))
    harness.submit(spec_with(B).__class__(run=spec_with(B).run, array=3))
    harness.restart()
    assert harness.core.blob_usage.is_needed_at("eu", A)
    assert B in harness.core.blob_usage


def test_array_needs_blob_until_last_member_ends(harness: CoreHarness) -> None:
    one = spec_with(A)
    first, second = harness.members(harness.submit(one.__class__(run=one.run, array=2)))
    harness.cancel(first)
    assert A in harness.core.blob_usage
    harness.cancel(second)
    assert A not in harness.core.blob_usage


def test_array_counts_its_blobs_once_per_region(harness: CoreHarness) -> None:
    harness.connect()
    array = harness.submit(changed(spec_with(A), array=2))
    first, second = harness.members(array)
    assert len(harness.place()) == 2
    assert harness.core.blob_usage.counts()[A] == {"": 1, "eu": 1}
    harness.end(first)
    assert harness.core.blob_usage.is_needed_at("eu", A)
    harness.end(second)
    assert A not in harness.core.blob_usage


def test_large_specs_are_assigned_in_separate_rounds(harness: CoreHarness) -> None:
    harness.connect()
    spec = spec_with(*(f"{i:064x}" for i in range(4_000)))
    for _ in range(2):
        harness.submit(spec)
    assert [len(harness.place()) for _ in range(2)] == [1, 1]
