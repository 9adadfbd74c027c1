"""What `run.build` accepts, what it uploads, and which variables its script gets."""

from pathlib import Path

import pytest

from edge_agent.software.layer_plan import task_variables, withheld_variables
from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.model.spec import TaskSpec
from intertie.model.validate import validate
from intertie.model.validate.requests import resource_requests
from intertie.rules.residency.payload import without_payload
from intertie.sdk.calls.packing import pack
from serverlib.model.preparations import is_staging_secret


def task(fields: str) -> TaskSpec:
    return parse_spec(f"run: {{command: [id], {fields}}}".encode())


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("build: make", "needs run.image"),
        ("build: make, variants: [{image: a}, {name: bare}]", "needs run.image"),
        ("image: a, build: ' '", "must not be empty"),
        ("image: a, build: [make]", "run.build"),
        ("image: a, build: ls $INTERTIE_DATA_SET", "cannot use .INTERTIE_DATA_SET"),
        ("image: a, build: {script: make, files: [../up]}", r"run.build.files\[0\]"),
        ("image: a, build: {script: make, files: [src]}", "src is a directory"),
        ("image: a, workdir: ., build: {script: make, files: [sr]}", "sr is not in the upload"),
    ],
)
def test_a_bad_build_is_refused_before_the_upload(
    fields: str, message: str, tmp_path: Path
) -> None:
    (tmp_path / "src").mkdir()
    with pytest.raises(CallerError, match=message):
        pack(task(fields), tmp_path)


def test_the_federation_routes_a_restricted_build_without_seeing_it() -> None:
    build = "{script: private, files: [private], cache_key: private}"
    variant = f"{{when: {{architecture: [x86_64]}}, build: {build}}}"
    metadata = without_payload(task(f"image: a, variants: [{variant}, {{name: bare}}]"))
    validate(metadata)
    assert "private" not in repr(metadata)
    needs = ["build_layers" in each.requires for each in resource_requests(metadata)]
    assert needs == [True, False]


def test_a_secret_reaches_only_a_script_that_names_it() -> None:
    env = "{URL: 'x:${ONE}', PIP_INDEX_URL: 'y:${TWO}', CFLAGS: '${CFLAGS} -O3', RATE: '1'}"
    spec = task(f"image: a, build: curl $URL, secrets: [ONE, TWO, OTHER], env: {env}")
    secrets = {"ONE": "1", "TWO": "2", "OTHER": "3"}
    variables = task_variables(spec.run, "curl $URL", secrets, {"CFLAGS": "-g"})
    assert variables == {"URL": "x:1", "ONE": "1", "CFLAGS": "-g -O3"}
    assert withheld_variables(spec.run, "curl $URL") == {"PIP_INDEX_URL"}
    assert task_variables(spec.run, "# $PIP_INDEX_URL", secrets, {})["PIP_INDEX_URL"] == "y:2"
    assert is_staging_secret("ONE", spec)
    assert not is_staging_secret("OTHER", spec)
    with pytest.raises(CallerError, match="ONE"):
        task_variables(spec.run, "curl $URL", {}, {})
