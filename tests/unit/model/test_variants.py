"""The fields of a variant are checked and applied like those of the task."""

from typing import Any

import pytest

from intertie.errors import CallerError
from intertie.formats.specfile import spec_from_dict
from intertie.model.requires import GANG_NETWORK, PYTHON_BUILDS
from intertie.model.retry import RetryLimits
from intertie.model.spec import TaskSpec
from intertie.model.validate import resource_requests
from intertie.sdk.calls.packing import python_files
from intertie.wire.canonical import spec_sha256

PAIR = {"gang": {"nodes": 2}}


def task(variant: dict[str, Any], **fields: Any) -> TaskSpec:
    variants = [{"when": {"software": ["cann"]}, **variant}, {"name": "rest"}]
    run = {"command": ["train"], "variants": variants, **fields.pop("run", {})}
    return spec_from_dict({"run": run, **fields})


@pytest.mark.parametrize(
    ("variant", "fields", "path"),
    [
        ({"env": {"INTERTIE_RUN": "1"}}, {}, "run.variants[0].env.INTERTIE_RUN"),
        ({"env": {"CUDA_VISIBLE_DEVICES": "1"}}, {}, "run.variants[0].env.CUDA_VISIBLE_DEVICES"),
        ({"env": {"A": "1"}}, {"run": {"secrets": ["A"]}}, "run.variants[0].env.A"),
        ({"env": {"A": "1"}}, {"matrix": {"A": [1, 2]}}, "run.variants[0].env.A"),
        ({"python": "../x.txt"}, {}, "run.variants[0].python.file"),
        ({"setup": "x" * 70_000}, {}, "run.variants[0].setup"),
        ({"gang": {"nodes": 0}}, {}, "run.variants[0].gang.nodes"),
        ({"when": {"requires": ["fp7"]}}, {}, "run.variants[0].when.requires[0]"),
        ({"resources": {"accelerators": 1}}, {"requires": ["bf16"]}, "requires[0]"),
        ({"name": "rest"}, {}, "run.variants[1].name"),
        ({"speed": 1001}, {}, "run.variants[0].speed"),
        (
            {"speed": 0.25},
            {"estimate": {"duration": "1h"}, "run": {"timeout": "2h"}},
            "run.variants[0].speed",
        ),
        (PAIR, {"run": {"network": "none"}}, "run.network"),
        (PAIR, {"kind": "service", "name": "chat"}, "gang"),
        (
            {"env": {"A": "1"}},
            {"checkpoint": {"portable": True, "uri": "s3://bucket/${A}/"}},
            "checkpoint.uri",
        ),
        (
            {"resources": {"disk": "1MiB"}},
            {"run": {"files": [{"path": "a", "size": "2MiB"}]}},
            "run.variants[0].resources.disk",
        ),
    ],
)
def test_invalid_variant_is_refused(
    variant: dict[str, Any], fields: dict[str, Any], path: str
) -> None:
    with pytest.raises(CallerError) as raised:
        task(variant, **fields)
    assert [violation.field for violation in raised.value.fields] == [path]


def test_requirements_and_uploads_follow_the_variant() -> None:
    spec = task({"python": "npu/uv.lock", "gang": {"nodes": 1}}, **PAIR)
    assert [each.requires for each in resource_requests(spec)] == [
        (PYTHON_BUILDS, "reaches_packages"),
        (GANG_NETWORK,),
    ]
    assert list(python_files(spec.run)) == ["npu/uv.lock", "npu/pyproject.toml"]


def test_retry_raises_the_memory_of_every_variant() -> None:
    spec = RetryLimits(memory_bytes=4 << 30).applied_to(task({"resources": {"memory": "1GiB"}}))
    assert {each.memory for each in resource_requests(spec)} == {4 << 30}


def test_settings_that_are_not_inherited_are_named(caplog: pytest.LogCaptureFixture) -> None:
    task(PAIR, gang={"nodes": 4, "rdma": True})
    assert "run.variants[0].gang replaces the whole section. To keep rdma" in caplog.text


def test_digest_of_an_older_task_with_variants_is_unchanged() -> None:
    spec = spec_from_dict({"run": {"variants": [{"when": {}, "command": ["a"]}]}})
    assert spec_sha256(spec) == "15f9d76a05479292029aa3db32b26ecbd1cf16a9a062e80bc8061eef78a9d368"
