"""A spec that uses nothing new has no field that the last release lacks."""

from pathlib import Path

import msgspec
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from intertie.api.federation.v1 import task_spec_pb2
from intertie.model import spec
from intertie.wire.mapping import mapper

BASELINE = Path(__file__).parents[3] / "proto/baseline/v1.binpb"
RELEASED = {
    message.name: {field.name for field in message.field}
    for file in FileDescriptorSet.FromString(BASELINE.read_bytes()).file
    if file.name == task_spec_pb2.DESCRIPTOR.name
    for message in file.message_type
}
SECTIONS = [getattr(spec, name) for name in sorted(RELEASED) if hasattr(spec, name)]
DEFAULTS = [
    spec.TaskSpec(run=spec.RunSpec(command=("true",))),
    spec.RunSpec(command=("true",)),
    *(each() for each in SECTIONS if not any(f.required for f in msgspec.structs.fields(each))),
]


@pytest.mark.parametrize("value", DEFAULTS, ids=lambda value: type(value).__name__)
def test_defaults_are_not_sent_in_new_fields(value):
    name = type(value).__name__
    message = mapper(type(value), getattr(task_spec_pb2, name)).to_pb(value)
    assert {field.name for field, _ in message.ListFields()} <= RELEASED[name]
