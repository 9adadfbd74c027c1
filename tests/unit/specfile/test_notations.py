"""Task files accept the notations of Kubernetes and Slurm, and keep text as it is written."""

import pytest

from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec, spec_from_dict
from intertie.formats.specwriter import format_spec
from intertie.model.spec import TaskSpec
from intertie.model.units import GIB, parse_millis


def parse(fields: str = "", run: str = "command: [x]") -> TaskSpec:
    return parse_spec(f"run: {{{run}}}\n{fields}".encode())


@pytest.mark.parametrize(
    "text",
    [
        "8",
        "+1",
        "-0",
        "1.10",
        "01.5",
        "0.0000001",
        "010",
        "0o17",
        "0x1F",
        "1_000",
        "1e-4",
        ".5",
        "no",
        "True",
        "false",
        "1:30",
        "2026-01-01",
    ],
)
def test_text_is_kept_as_written(text: str) -> None:
    spec = parse(
        f"labels: {{a: {text}}}\nmatrix: {{M: [{text}]}}",
        f"command: [x, &value {text}], env: {{A: {text}, B: *value}}",
    )
    values = {spec.run.command[1], *spec.run.env.values(), spec.labels["a"], *spec.matrix[0].values}
    assert values == {text}
    assert parse_spec(format_spec(spec).encode()) == spec


def test_null_and_python_numbers_are_arguments() -> None:
    assert parse(run="command: [true, null, ~]").run.command == ("true", "null", "~")
    assert spec_from_dict({"run": {"command": ["x", 3, 0.1]}}).run.command == ("x", "3", "0.1")


@pytest.mark.parametrize("text", ["64G", "64g", "64Gi", "65536M", "65536Mi", "0.0625T"])
def test_sizes(text: str) -> None:
    assert parse(f"resources: {{memory: {text}}}").resources.memory == 64 * GIB


@pytest.mark.parametrize(
    ("text", "same"),
    [
        ("01:59:00", "1h59m"),
        ("120:00:05", "5d5s"),
        ("2-12", "60h"),
        ("1-00:30", "1d30m"),
        ("1-02:03:04", "1d2h3m4s"),
    ],
)
def test_slurm_times(text: str, same: str) -> None:
    assert parse(run=f"command: [x], timeout: {text}").run.timeout == parse_millis(same)


@pytest.mark.parametrize(
    ("fields", "remedy"),
    [
        ("resources: {accelerators: {memory: 80}}", "80GiB"),
        ("resources: {accelerators: {count: 1, memory: '81920'}}", "81920MiB"),
        ("resources: {accelerators: {memory: 80B}}", "80GB"),
        ("resources: {shm: 64}", "64MiB"),
        ("checkpoint: {paths: [out]}", "`checkpoint: {}` restores"),
        ("checkpoint: {size: 14}", "14GiB"),
        ("checkpoint: {interval: 1:30}", "1h30m or 1m30s"),
        ("checkpoint: {interval: 30}", "5m"),
        ("tolerance: {deadline: 18:00:00}", "90s"),
        ("allow_failed_members: true", "the task that depends on the array"),
        *((f"labels: {{{key}: x}}", "prefix") for key in ("a/b/c", "/a", "a/", "A.io/b")),
    ],
)
def test_an_ambiguous_value_is_refused_with_a_remedy(fields: str, remedy: str) -> None:
    with pytest.raises(CallerError, match=remedy):
        parse(fields)


@pytest.mark.parametrize(
    "key", ["app.kubernetes.io/name", "CostCenter", "3d", f"{'a' * 253}/{'b' * 63}"]
)
def test_kubernetes_label_keys(key: str) -> None:
    assert parse_spec(b"run: {command: [x]}", changes={f"labels.{key}": "1.10"}).labels == {
        key: "1.10"
    }
