"""The features of a spec follow from its type."""

from collections.abc import Iterator
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.model.features import declared_features, used_features
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.rules.residency.payload import without_payload
from intertie.wire.payloads import encode_payload, metadata_message, open_payload
from intertie.wire.tasks import spec_from_pb
from tests.support.features import as_new_features

RUN = {"command": ["true"]}


@pytest.fixture(autouse=True)
def new_features() -> Iterator[None]:
    parts = ("RunSpec.cwd", "Objective.cost", "Resources.shm", "Tolerance.max_attempts")
    with as_new_features(*parts, arrays=lambda spec: spec.array > 0):
        yield


def spec_with(**fields: Any) -> TaskSpec:
    return spec_from_dict({"run": RUN, **fields})


def test_a_peer_declares_new_fields_values_and_named_features() -> None:
    expected = {"run.cwd", "objective=cost", "resources.shm", "run.variants.resources.shm"}
    assert {*expected, "arrays"} <= set(declared_features())
    assert not {"run.command", "objective=time"} & set(declared_features())


@pytest.mark.parametrize(
    ("fields", "used"),
    [
        ({"objective": "time", "tolerance": {"max_attempts": 3}}, ()),
        ({"tolerance": {"max_attempts": 1}}, ("tolerance.max_attempts",)),
        ({"objective": "cost", "run": {**RUN, "cwd": "a"}}, ("objective=cost", "run.cwd")),
        ({"array": 2}, ("arrays",)),
        (
            {"run": {**RUN, "variants": [{"name": "a"}, {"resources": {"shm": "1MiB"}}]}},
            ("run.variants.resources.shm",),
        ),
    ],
)
def test_a_spec_uses_what_differs_from_the_defaults(
    fields: dict[str, Any], used: tuple[str, ...]
) -> None:
    assert used_features(spec_with(**fields)) == used


def test_the_metadata_of_a_restricted_task_names_the_features_of_its_payload() -> None:
    spec = spec_with(objective="cost", run={**RUN, "cwd": "a"})
    spec = changed(spec, payload=PayloadRef(salt="0" * 64))
    assert used_features(without_payload(spec)) == ("objective=cost",)
    data = encode_payload(spec)
    metadata = spec_from_pb(metadata_message(data, spec, "eu"))
    assert used_features(metadata) == ("objective=cost", "run.cwd")
    assert used_features(open_payload(metadata, data)) == ("objective=cost", "run.cwd")
