"""What `proto/` promises about a payload to clients in other languages."""

import pytest
from google.protobuf import text_format

from intertie.api.federation.v1 import task_spec_pb2 as pb
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.validate import with_defaults
from intertie.rules.residency.payload import without_payload
from intertie.wire.payloads import decode_payload, metadata_message, open_payload
from intertie.wire.tasks import spec_from_pb


def test_only_payload_fields_are_replaced() -> None:
    variant = pb.Variant(when=pb.VariantCondition(), image="canary", env={"A": "canary"})
    python = pb.PythonSpec(file="canary")
    sent = pb.TaskSpec(
        kind=pb.KIND_TRAINING,
        resources=pb.Resources(),
        matrix=[pb.Parameter(name="canary", values=["1", "2"])],
        run=pb.RunSpec(command=["canary"], python=python, variants=[variant]),
        data=[pb.DataItem(name="corpus", uri="s3://canary/x", path="canary")],
        payload=pb.PayloadRef(salt="canary"),
    )
    data = sent.SerializeToString() + b"\x0a\x00"  # Some libraries write an empty `name`.
    spec = decode_payload(data)
    returned = metadata_message(data, spec, "eu")
    assert "canary" not in str(returned)
    assert returned.HasField("resources")
    assert not returned.HasField("checkpoint")
    metadata = with_defaults(spec_from_pb(returned))
    assert metadata == changed(without_payload(spec), payload=metadata.payload)
    assert changed(open_payload(metadata, data), payload=spec.payload) == with_defaults(spec)


@pytest.mark.parametrize(
    ("data", "problem"), [(b'{"run":{}}', "binary format"), (b"\x32\x03\xf8\x7f\x01", "unknown")]
)
def test_other_formats_and_unknown_fields_are_refused(data: bytes, problem: str) -> None:
    with pytest.raises(IntertieError, match=problem):
        decode_payload(data)


def test_the_placeholders_are_those_that_the_protocol_describes() -> None:
    """Clients in other languages compute them from the comment on `TaskSpec.payload`."""
    digest, zeros = "a" * 64, "0" * 64
    sent = f"""
        run {{
            command: "train" image: "busybox" python {{ file: "env.yaml" }}
            build {{ script: "make" files: "Makefile" }}
            files {{ path: "a" sha256: "{digest}" size_bytes: 3 mode: 420 }}
            files {{ path: "b" sha256: "{digest}" size_bytes: 4 }}
            variants {{
                when {{}} command: "x" python {{ version: "3.12" }} build {{ script: "make" }}
            }}
        }}
        gang {{ nodes: 2 shared {{ values: "saves" }} }}
        checkpoint {{ uri: "s3://bucket/saves" }}
        matrix {{ name: "A" values: ["1", "2"] }}
        data {{ name: "a" uri: "task:first/a/b" path: "a" }}
        data {{ name: "b" uri: "volume:corpus/a" }}
        data {{ name: "c" uri: "sha256:{digest}" }}
        data {{ name: "d" uri: "sha256:{digest}/file" }}
        model_weights {{ name: "e" uri: "hf://owner/name" }}
        payload {{ salt: "{digest}" }}
    """
    expected = f"""
        run {{
            command: "-" image: "withheld" python {{ file: "withheld.yml" }}
            build {{ script: "-" files: "." }}
            files {{ path: "-" sha256: "{zeros}" size_bytes: 7 mode: 420 }}
            variants {{ when {{}} python {{}} build {{ script: "-" }} }}
        }}
        gang {{ nodes: 2 shared {{ values: "." }} }}
        checkpoint {{ uri: "s3://withheld" }}
        array: 2
        data {{ name: "a" uri: "task:first" }}
        data {{ name: "b" uri: "volume:corpus" }}
        data {{ name: "c" uri: "sha256:{zeros}" }}
        data {{ name: "d" uri: "sha256:{zeros}/" }}
        model_weights {{ name: "e" uri: "s3://withheld" }}
    """
    data = text_format.Parse(sent, pb.TaskSpec()).SerializeToString()
    returned = metadata_message(data, decode_payload(data), "eu")
    returned.ClearField("payload")
    assert returned == text_format.Parse(expected, pb.TaskSpec())
