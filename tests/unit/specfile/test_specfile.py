"""Parsing task files, and the field paths and lines in errors."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.errors import CallerError, Exit, Reason
from intertie.formats.specfile import load_spec, parse_spec, spec_from_dict
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    FileRef,
    Kind,
    OutputSpec,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
    Variant,
    When,
)
from intertie.model.states import OnDisconnect

ROOT = Path(__file__).resolve().parents[3]
RUN = "run: {command: [a]}\n"


def refused(text: str | bytes) -> CallerError:
    with pytest.raises(CallerError) as caught:
        parse_spec(text if isinstance(text, bytes) else text.encode())
    return caught.value


def field_errors(text: str) -> Mapping[str, str]:
    return {violation.field: violation.description for violation in refused(text).fields}


@pytest.mark.parametrize("path", sorted(ROOT.glob("examples/*/task.yaml")), ids=lambda p: p.parent)
def test_example_is_valid_and_named_after_directory(path: Path) -> None:
    assert load_spec(path).name == path.parent.name


def test_full_file_is_parsed_with_units() -> None:
    spec = parse_spec(
        b"""
name: digits
kind: training
labels: {team: vision}
run:
  command: [python, train.py, --lr, "0.1"]
  workdir: .
  files: [{path: data/x.csv, mode: 0o755}]
  env: {OMP_NUM_THREADS: "1"}
  timeout: 1h30m
  variants:
    - when: {vendor: [nvidia], software: [cuda>=12]}
      resources: {accelerators: {count: 2, memory: 80GB, vendor: [nvidia]}}
resources: {cpu: 0.5, memory: 1.5GiB, disk: 1073741824, architecture: [x86_64]}
gang: null
checkpoint: {interval: 250ms}
outputs: [{path: model.npz}]
residency: {within: [NO, CN/CN-JS]}
tolerance: {on_disconnect: move, move_after: 8s, max_attempts: 2, interruptible: true}
"""
    )
    assert spec == TaskSpec(
        name="digits",
        kind=Kind.TRAINING,
        labels={"team": "vision"},
        run=RunSpec(
            command=("python", "train.py", "--lr", "0.1"),
            workdir=".",
            files=(FileRef(path="data/x.csv", mode=0o755),),
            env={"OMP_NUM_THREADS": "1"},
            timeout=5_400_000,
            variants=(
                Variant(
                    when=When(vendor=("nvidia",), software=("cuda>=12",)),
                    resources=Resources(
                        accelerators=Accelerators(
                            count=2, memory=80_000_000_000, vendor=("nvidia",)
                        )
                    ),
                ),
            ),
        ),
        resources=Resources(cpu=500, memory=3 << 29, disk=1 << 30, architecture=("x86_64",)),
        checkpoint=CheckpointSpec(interval=250),
        outputs=(OutputSpec(path="model.npz"),),
        residency=Residency(within=("NO", "CN/CN-JS")),
        tolerance=Tolerance(
            on_disconnect=OnDisconnect.MOVE, move_after=8000, max_attempts=2, interruptible=True
        ),
    )


def test_shell_command_may_be_single_string() -> None:
    assert parse_spec(b"run: {command: make test, shell: true}").run.command == ("make test",)
    assert "or set shell: true" in field_errors("run: {command: make test}")["run.command"]


def test_python_data_is_parsed_like_file() -> None:
    data = {
        "run": {"command": ("a",), "timeout": "5m"},
        "resources": {"cpu": 0.5, "memory": 1 << 30},
    }
    spec = spec_from_dict(data)
    assert spec.run == RunSpec(command=("a",), timeout=300_000)
    assert (spec.resources.cpu, spec.resources.memory) == (500, 1 << 30)
    with pytest.raises(CallerError, match=r"spec: resources\.memry"):
        spec_from_dict({**data, "resources": {"memry": 1}})
    with pytest.raises(CallerError, match=r"resources\.cpu"):
        spec_from_dict({**data, "resources": {"cpu": float("nan")}})
    with pytest.raises(CallerError, match=r"run\.env\.A"):
        spec_from_dict({"run": {"command": ["a"], "env": {"A": object()}}})


def test_all_errors_are_reported_with_lines() -> None:
    error = refused("run: {command: [a]}\nresources:\n  memry: 1GiB\n  cpu: -1\nkind: Training\n")
    assert "task.yaml:3: resources.memry: unknown field; did you mean memory?" in str(error)
    assert "task.yaml:4: resources.cpu: '-1' is negative" in str(error)
    assert "task.yaml:5: kind: Training is not allowed; did you mean training?" in str(error)
    assert [violation.field for violation in error.fields] == [
        "resources.memry",
        "resources.cpu",
        "kind",
    ]
    assert error.fields[0].description.startswith("line 3: ")


def test_unknown_field_has_own_reason_and_usage_exit_code() -> None:
    error = refused(RUN + "resurces: {}\n")
    assert error.reason is Reason.UNKNOWN_FIELD
    assert error.entry.exit == Exit.USAGE
    assert "did you mean resources?" in str(error)
    assert error.metadata["line"] == "2"


def test_unknown_field_without_close_match_lists_valid_fields() -> None:
    assert "fields are path, uri" in field_errors(RUN + "outputs: [{zzz: 1}]")["outputs[0].zzz"]


@pytest.mark.parametrize(
    ("text", "field", "expected"),
    [
        (RUN + "resources: {memory: 512Mib}", "resources.memory", "did you mean MiB?"),
        (RUN + "resources: {memory: 512}", "resources.memory", "512 has no unit"),
        (RUN + "resources: {cpu: .nan}", "resources.cpu", "'.nan' is not a number"),
        (RUN + "resources: {cpu: .inf}", "resources.cpu", "'.inf' is not a number"),
        (RUN + "resources: {cpu: 1e3}", "resources.cpu", "'1e3' is not a number"),
        (RUN + "resources: {cpu: true}", "resources.cpu", "true is not a number"),
        (RUN + "resources: {cpu: [1]}", "resources.cpu", "must be a single value"),
        (RUN + "resources: {accelerators: {count: -1}}", "resources.accelerators.count", "-1"),
        (
            RUN + "resources: {accelerators: {count: 1.5}}",
            "resources.accelerators.count",
            "an integer",
        ),
        (
            RUN + "resources: {accelerators: {count: .nan}}",
            "resources.accelerators.count",
            "an integer",
        ),
        (RUN + "resources: big", "resources", "must be a mapping of fields"),
        (RUN + "resources:", "resources", "has no value"),
        (RUN + "array: 1e9", "array", "not an integer"),
        (RUN + "array: 99999999999999999999", "array", "not an integer"),
        (RUN + "name: {a: b}", "name", "in quotes"),
        (RUN + "name: [a]", "name", "must be a string"),
        (RUN + "labels: {a: [b]}", "labels.a", "in quotes"),
        (RUN + "labels: [a]", "labels", "names to values"),
        (RUN + "outputs: model.npz", "outputs", "must be a list"),
        (RUN + "outputs: {path: x}", "outputs", "must be a list"),
        (RUN + "tolerance: {interruptible: yes}", "tolerance.interruptible", "true or false"),
        (RUN + "kind: [a]", "kind", "a list is not allowed"),
        (RUN + "kind: {a: 1}", "kind", "a mapping is not allowed"),
        (RUN + "priority: zzz", "priority", "valid values are guaranteed, normal"),
        (RUN + "budget: {total: {currency: eur, units: 5}}", "budget.total.currency", "'eur'"),
        (RUN + "data: [{uri: x}]", "data[0].name", "is required"),
        ("name: a", "run", "is required"),
        ("run: {command: [a], timeout: 90}", "run.timeout", "90"),
        ("run: {command: [a], timeout: 1:30}", "run.timeout", "hours or minutes"),
        ("run: {command: [a], timeout: 5min}", "run.timeout", "unknown unit 'min'"),
        ("run: {command: [a], env: {A: null}}", "run.env.A", "has no value"),
        ("run: {command: [a], files: [{path: a, mode: 0644}]}", "run.files[0].mode", "0644"),
        ("5", "spec", "must be a mapping of fields"),
        ("[a]", "spec", "must be a mapping of fields"),
    ],
)
def test_invalid_value_is_rejected_with_field_path(text: str, field: str, expected: str) -> None:
    found = field_errors(text)
    assert list(found) == [field]
    assert expected in found[field]


def test_credentials_of_an_input_point_to_secrets() -> None:
    text = (
        "run: {command: [a]}\n"
        "data: [{name: a, credentials: x}]\nmodel_weights: [{name: a, credentials: x}]"
    )
    found = field_errors(text)
    assert set(found) == {"data[0].credentials", "model_weights[0].credentials"}
    assert all("run.secrets" in expected for expected in found.values())


def test_contradiction_reports_field_line() -> None:
    error = refused(
        "run:\n  command: [a, b]\n  shell: true\nplacement:\n  only: [eu]\n  never: [eu]"
    )
    assert error.reason is Reason.SPEC_CONTRADICTION
    assert "task.yaml:2: run.command: has 2 strings" in str(error)
    assert "task.yaml:5: placement.only: eu is also in placement.never" in str(error)


def test_service_needs_a_name_that_fits_in_a_url() -> None:
    found = field_errors(RUN + "kind: service\nname: Web Shop\n")
    assert "is not a valid service name" in found["name"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("run: {command: [a]}\nrun: {command: [b]}", "duplicate key 'run', first set on line 1"),
        ("run: {command: [a]}\ntolerance: {on_disconnect: duplicate}", "was removed; use move"),
        (RUN + "---\nname: b", "found a second document"),
        ("", "the file is empty"),
        ("# nothing", "the file is empty"),
        ("run: [a", "expected ',' or ']'"),
        ("run: {command: [a]}\n\tname: x", "task.yaml:2"),
        ("run: !!python/object/apply:os.system [x]", "is not allowed"),
        ("run: !x {}", "tag '!x' is not allowed"),
        ("name: !!binary aGk=", "is not allowed"),
        ("run: *a", "undefined anchor 'a'"),
        ("run: &a [*a]", "undefined anchor 'a'"),
        ("? [a]\n: b", "a key must be a string"),
        ("[" * 200_000, "task.yaml:1"),
        ("[" * 40 + "]" * 40, "nested more than 32 levels deep"),
        ("a: \x01", "control character U+0001"),
        (b"name: \xff", "task.yaml:1: byte 0xFF is not valid UTF-8"),
        (b"a: 1\nb: \xc3\x28", "task.yaml:2: byte 0xC3 is not valid UTF-8"),
    ],
)
def test_unsupported_yaml_is_rejected_with_line(text: str | bytes, expected: str) -> None:
    error = refused(text)
    assert error.reason is Reason.INVALID_FIELD
    assert expected in str(error)
    assert "task.yaml:" in str(error)


def test_alias_bomb_is_rejected() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 10)}]" for i in range(1, 10)]
    assert "more than 100000 values" in str(refused("\n".join(lines)))


@pytest.mark.parametrize("anchored", ["LONG", "[LONG]", "{? LONG : 1}"])
def test_aliases_cannot_multiply_a_long_text(anchored: str) -> None:
    text = f"run: {{command: [&a {anchored}{', *a' * 30}]}}".replace("LONG", "x" * 100_000)
    assert "characters after expanding aliases" in str(refused(text))


def test_oversized_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "task.yaml"
    path.write_text(RUN + "env: " + "x" * 10_000_000)
    with pytest.raises(CallerError) as caught:
        load_spec(path)
    assert caught.value.reason is Reason.TOO_LARGE


def test_oversized_environment_and_command_are_rejected() -> None:
    argv = f"run: {{command: [{'x' * 200_000}]}}"
    assert refused(argv).reason is Reason.TOO_LARGE
    env = f"run: {{command: [a], env: {{A: {'x' * 300_000}}}}}"
    assert refused(env).reason is Reason.TOO_LARGE


def test_missing_file_error_names_path(tmp_path: Path) -> None:
    with pytest.raises(CallerError, match=r"none\.yaml: No such file"):
        load_spec(tmp_path / "none.yaml")


def test_byte_order_mark_and_crlf_are_accepted() -> None:
    assert parse_spec(b"\xef\xbb\xbfrun:\r\n  command: [a]\r\n").run.command == ("a",)


def test_yaml_1_1_keywords_stay_strings() -> None:
    spec = parse_spec(b'run: {command: [yes, no, on, 2026-01-01, 1:30, "", !!str 5]}')
    assert spec.run.command == ("yes", "no", "on", "2026-01-01", "1:30", "", "5")


def test_anchors_and_aliases_are_supported() -> None:
    spec = parse_spec(b"run: {command: &c [a, b], variants: [{when: {}, command: *c}]}")
    assert spec.run.variants[0].command == ("a", "b")


@given(
    st.binary(max_size=60)
    | st.text(max_size=60).map(lambda text: RUN.encode() + text.encode("utf-8", "surrogatepass"))
)
def test_arbitrary_bytes_parse_or_raise_caller_error(data: bytes) -> None:
    with suppress(CallerError):
        assert isinstance(parse_spec(data), TaskSpec)


def test_override_of_string_field_needs_no_quotes() -> None:
    changes = {"run.env.N": "3", "run.env.ON": "true", "name": "0123"}
    spec = parse_spec(b"run: {command: ['true']}\nresources: {cpu: 1}", changes=changes)
    assert spec.run.env == {"N": "3", "ON": "true"}
    assert spec.name == "0123"


@pytest.mark.parametrize(("field", "value"), [("requirements", "[torch]"), ("file", "uv.lock")])
def test_set_adds_to_the_short_form_of_python(field: str, value: str) -> None:
    short = f"run: {{command: [x], workdir: ., python: {value}}}"
    full = short.replace(value, f"{{{field}: {value}, cache_key: v2}}")
    changes = {"run.python.cache_key": "v2"}
    assert parse_spec(short.encode(), changes=changes) == parse_spec(full.encode())
