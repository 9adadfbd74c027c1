"""Every field that could carry a task's content is classified as metadata or payload."""

from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

import pytest

from intertie.api.declared import METADATA, PAYLOAD
from intertie.base.values import changed, fields, is_value
from intertie.model.run_update import RunUpdate
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    FileRef,
    OutputSpec,
    Parameter,
    PayloadRef,
    PythonSpec,
    RunSpec,
    TaskSpec,
    Variant,
    When,
)
from intertie.model.validate import resource_requests, validate, with_defaults
from intertie.rules.residency.payload import with_payload, without_payload
from intertie.wire.canonical import encode_spec

REVIEWED_TEXT = {
    "Link": "task",
    "ScheduleSpec": "cron time_zone",
    "When": "vendor architecture software requires",
    "Accelerators": "model runtime vendor",
    "Resources": "architecture",
    "Topology": "required preferred",
    "Placement": "only never prefer only_nodes never_nodes",
    "Latency": "origin",
    "MeasuredRtt": "region",
    "Residency": "within not_within data_class",
    "TransferBasis": "basis reference expires",
    "Money": "currency",
    "Estimate": "on",
    "Readiness": "path",
    "ServiceSpec": "models cors",
    "RegionReplicas": "name",
}
"""The text fields of the classes that are metadata as a whole."""
REVIEWED_UPDATE = (
    "task node message image_digest excluded nodes placement_reasons save_warning proof_salt pins "
    "update_refusal device_model fetch_rates"  # The keys of the rates are paths such as data[0].
)
"""The text fields of `RunUpdate`. `regional.domain.runs.redaction` must handle each new one."""

SPEC = TaskSpec(
    matrix=(Parameter(name="CANARY_RATE", values=("canary",)),),
    run=RunSpec(
        command=("canary",),
        image="registry.example/canary:1",
        entrypoint=("canary",),
        python=PythonSpec(requirements=("canary",)),
        setup="canary",
        variants=(
            Variant(
                when=When(),
                command=("canary",),
                image="canary",
                python=PythonSpec(file="canary"),
                setup="canary",
                env={"CANARY": "canary"},
            ),
        ),
        files=(FileRef(path="canary", sha256="ca" * 32, size=3),),
        env={"CANARY": "canary"},
        network="internet",
    ),
    data=(
        DataItem(name="a", uri="sha256:" + "ca" * 32, size=1, path="canary-a"),
        DataItem(name="b", uri="s3://canary/canary/"),
    ),
    checkpoint=CheckpointSpec(uri="s3://canary/canary/"),
    outputs=(OutputSpec(path="canary"),),
    payload=PayloadRef(salt="canary"),
)


def leaves(hint: Any) -> Iterator[Any]:
    yield hint
    for part in get_args(hint):
        yield from leaves(part)


def text_fields(cls: type) -> set[str]:
    hints = get_type_hints(cls)
    return {f.name for f in fields(cls) if {str, bytes} & set(leaves(hints[f.name]))}


def sent_classes(cls: type) -> Iterator[type]:
    """Yield the classes of which the federation receives at least some fields."""
    yield cls
    for name, hint in get_type_hints(cls).items():
        if name not in PAYLOAD.get(cls.__name__, ()):
            for inner in filter(is_value, leaves(hint)):
                yield from sent_classes(inner)


@pytest.mark.parametrize("cls", dict.fromkeys(sent_classes(TaskSpec)), ids=lambda c: c.__name__)
def test_every_field_of_a_spec_is_classified(cls: type) -> None:
    if cls.__name__ not in METADATA:
        assert text_fields(cls) == set(REVIEWED_TEXT.get(cls.__name__, "").split())


def test_every_text_field_of_a_run_update_is_reviewed() -> None:
    assert text_fields(RunUpdate) == set(REVIEWED_UPDATE.split())


def test_metadata_has_no_content_and_is_routed_like_the_task() -> None:
    metadata = without_payload(SPEC)
    validate(SPEC)
    validate(metadata)
    assert b"canary" not in encode_spec(metadata).lower()
    assert b"caca" not in encode_spec(metadata)
    assert without_payload(metadata) == metadata
    assert resource_requests(metadata) == resource_requests(SPEC)
    assert with_payload(metadata, SPEC) == with_defaults(SPEC)


def test_a_payload_cannot_need_more_than_its_metadata_declares() -> None:
    plain = changed(SPEC, run=RunSpec(command=("true",)))
    assert with_payload(without_payload(plain), SPEC) is None


def test_an_upstream_task_is_metadata_but_the_path_of_its_output_is_not() -> None:
    spec = changed(SPEC, data=(DataItem(name="a", uri="task:upstream/canary"),))
    assert without_payload(spec).data[0].uri == "task:upstream"
