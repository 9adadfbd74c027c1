"""The members of an array do not upload their results to one object."""

import json

import pytest

from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec


def parse(path: str, uri: str, members: int) -> None:
    outputs = [{"path": path, "uri": uri}]
    fields = {"run": {"command": ["true"]}, "array": members, "outputs": outputs}
    parse_spec(json.dumps(fields).encode(), "task.yaml")


@pytest.mark.parametrize("uri", ["s3://bucket/run/", "s3://bucket/model.pt"])
def test_one_file_for_all_members_is_refused(uri: str) -> None:
    with pytest.raises(CallerError, match="overwrite") as caught:
        parse("out/model.pt", uri, 2)
    assert caught.value.fields[0].field == "outputs[0].uri"


@pytest.mark.parametrize(
    ("path", "uri", "members"),
    [
        ("model.pt", "s3://bucket/${INTERTIE_ARRAY_INDEX}/", 2),
        ("model.pt", "s3://bucket/run/", 1),
        ("part-*.csv", "s3://bucket/run/", 2),
        ("parts", "s3://bucket/run/", 2),
        ("run-1.5", "s3://bucket/run/", 2),
        ("table.parquet/*", "s3://bucket/run/", 2),
    ],
)
def test_members_may_write_their_own_names(path: str, uri: str, members: int) -> None:
    parse(path, uri, members)
