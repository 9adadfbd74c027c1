"""Validation and staging paths of `data` and `model_weights`."""

from typing import Any

import pytest

from intertie.errors import CallerError, Reason
from intertie.model.inputs import digest_of, path_of, staged_files, variable_of
from intertie.model.spec import DataItem, FileRef, Latency, Resources, RunSpec, TaskSpec
from intertie.model.validate import validate
from intertie.values import changed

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
        (item(uri="s3://bucket/x"), "data[0].uri", "s3: is not supported by this version"),
        (item(uri="corpus.bin"), "data[0].uri", "no scheme"),
        (item(uri="file:corpus.bin"), "data[0].uri", "is a local file"),
        (item(uri="sha256:AB"), "data[0].uri", "a digest of 64"),
        (item(size=0), "data[0].size", "not between 1 byte and 64 GiB"),
        (item(size=-5), "data[0].size", "not between 1 byte and 64 GiB"),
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


def test_unsupported_uri_has_a_remedy() -> None:
    with pytest.raises(CallerError, match=r"file:PATH.*sha256:DIGEST"):
        validate(with_data(item(uri="https://example.org/x")))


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
