"""Validation and staging paths of `data` and `model_weights`."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.errors import CallerError, Reason
from intertie.model.inputs import digest_of, path_of, staged_files, variable_of
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    FileRef,
    Latency,
    OutputSpec,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
)
from intertie.model.uris import parse_hub
from intertie.model.validate import validate
from intertie.rules.residency.cache_keys import cache_keys
from intertie.rules.residency.payload import without_payload

SHA = "ab" * 32


def item(name: str = "corpus", **changes: Any) -> DataItem:
    return DataItem(**{"name": name, "uri": f"sha256:{SHA}", "size": 5, **changes})


def with_data(*items: DataItem, **changes: Any) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), data=items, **changes)


def test_valid_inputs_are_staged_in_working_directory() -> None:
    spec = with_data(item(at=("eu", "cn-guian")), model_weights=(item("base.v2", path="w/base"),))
    validate(spec)
    corpus, base = staged_files(spec)
    assert (corpus.path, corpus.sha256, corpus.size) == ("data/corpus", SHA, 5)
    assert base.path == "w/base"
    assert [variable_of(i) for i in (*spec.data, *spec.model_weights)] == [
        "INTERTIE_DATA_CORPUS",
        "INTERTIE_DATA_BASE_V2",
    ]
    assert path_of(spec.data[0]) == "data/corpus"


@pytest.mark.parametrize(
    ("invalid", "field", "message"),
    [
        (item(uri=""), "data[0].uri", "is required"),
        (item(uri="gs://bucket/x"), "data[0].uri", "gs: is unknown"),
        (item(uri="s3://"), "data[0].uri", "s3://BUCKET/PREFIX"),
        (item(uri="s3://bucket/a/../b"), "data[0].uri", "'..'"),
        (item(uri="hf://a/b/../c"), "data[0].uri", "'..'"),
        (item(uri="https://host/x#md5=0"), "data[0].uri", "#sha256="),
        (item(uri="https://host:port/x"), "data[0].uri", "https://HOST/PATH"),
        (item(uri="volume:Data"), "data[0].uri", "is not a volume name"),
        (item(uri="volume:data/../etc"), "data[0].uri", "'..'"),
        (item(uri="s3://bucket/x", data_class="health"), "data[0].at", "must name the regions"),
        (item(mode="mount"), "data[0].mode", "mount is only for s3://"),
        (item(mode="write"), "data[0].mode", "only for volumes"),
        (item(uri="volume:data", mode="copy"), "data[0].mode", "always mounted"),
        (item(uri="corpus.bin"), "data[0].uri", "no scheme"),
        (item(uri="file:corpus.bin"), "data[0].uri", "is a local file"),
        (item(uri="sha256:AB"), "data[0].uri", "a digest of 64"),
        (item(size=0), "data[0].size", "not between 1 byte and 1 TiB"),
        (item(size=-5), "data[0].size", "not between 1 byte and 1 TiB"),
        (item("9 lives"), "data[0].name", "is not a valid name"),
        (item(at=("EU",)), "data[0].at[0]", "is not a valid region ID"),
        (item(path="../x"), "data[0].path", "'..'"),
        (item(data_class="Very Secret"), "data[0].data_class", "is not a valid name"),
    ],
)
def test_invalid_input_reports_its_field(invalid: DataItem, field: str, message: str) -> None:
    with pytest.raises(CallerError) as caught:
        validate(with_data(invalid))
    (violation,) = caught.value.fields
    assert violation.field == field
    assert message in violation.description


def test_nothing_is_derived_from_an_invalid_name() -> None:
    with pytest.raises(CallerError) as caught:
        validate(with_data(item("*" * 100, path="a"), item("?" * 100, path="b")))
    assert [violation.field for violation in caught.value.fields] == [
        "data[0].name",
        "data[1].name",
    ]


def test_unsupported_uri_has_a_remedy() -> None:
    with pytest.raises(CallerError, match=r"file:PATH.*https://"):
        validate(with_data(item(uri="http://example.org/x")))


def test_names_with_same_variable_conflict() -> None:
    with pytest.raises(CallerError) as caught:
        validate(with_data(item("a-b"), model_weights=(item("a.b", path="other"),)))
    assert caught.value.reason is Reason.SPEC_CONTRADICTION
    assert "INTERTIE_DATA_A_B" in str(caught.value)


def test_inputs_must_not_collide_with_files_or_exceed_disk() -> None:
    run = RunSpec(command=("true",), files=(FileRef(path="data/corpus", sha256=SHA, size=1),))
    with pytest.raises(CallerError, match="listed twice"):
        validate(TaskSpec(run=run, data=(item(),)))
    with pytest.raises(CallerError, match=r"resources\.disk"):
        validate(with_data(item(size=2 << 30), resources=Resources(disk=1 << 30)))


def test_blob_uri_requires_64_digit_digest() -> None:
    assert digest_of(item()) == SHA
    assert digest_of(item(uri=f"sha256:{SHA}x")) == digest_of(item(uri=SHA)) == ""


def test_duplicate_remedies_are_reported_once() -> None:
    invalid = with_data(item(uri="s3://a"), item("b", uri="s3://b"))
    with pytest.raises(CallerError) as caught:
        validate(changed(invalid, latency=Latency(origin="1,2", max_rtt=5)))
    assert caught.value.remedy.count("Use file:PATH") == 1
    assert "Set latency.allow_estimated" in caught.value.remedy


@pytest.mark.parametrize(
    ("uri", "parts"),
    [
        ("hf://gpt2", ("model", "gpt2", "main", "")),
        ("hf://team/model@v1/onnx/", ("model", "team/model", "v1", "onnx")),
        ("hf://datasets/team/set@refs/pr/3/a.csv", ("dataset", "team/set", "refs/pr/3", "a.csv")),
    ],
)
def test_hub_uri(uri: str, parts: tuple[str, ...]) -> None:
    found = parse_hub(uri)
    assert (found.kind, found.repository, found.revision, found.path) == parts


def test_destinations_must_be_in_s3() -> None:
    spec = with_data(outputs=(OutputSpec(uri="s3://bucket/${INTERTIE_ARRAY_INDEX}/"),))
    validate(spec)
    with pytest.raises(CallerError, match=r"checkpoint\.uri: must start with s3://"):
        validate(changed(spec, checkpoint=CheckpointSpec(uri="https://example.org/")))


def test_cache_keys_of_a_restricted_task_do_not_depend_on_its_payload() -> None:
    public = [with_data(item(uri=f"s3://bucket/{name}", size=0)) for name in "ab"]
    assert cache_keys(public[0], "vision") != cache_keys(public[1], "vision")
    assert cache_keys(public[0], "vision") != cache_keys(public[0], "speech")
    for spec in public:
        spec = changed(spec, residency=Residency(within=("DE",)), run=RunSpec(image="secret"))
        validate(without_payload(spec))
        assert cache_keys(spec, "vision") == cache_keys(without_payload(spec), "vision")
