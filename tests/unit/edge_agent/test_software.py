"""Image references, variable expansion, CDI files and the inputs of a Python build."""

import json
from pathlib import Path
from typing import Any

import pytest

from edge_agent.devices.cdi import (
    apply_edits,
    device_edits,
    edits_for,
    library_directories,
    load_specs,
)
from edge_agent.software.build_output import BuildProgress, warnings_in
from edge_agent.software.build_plan import plan_build
from intertie.errors import CallerError
from intertie.formats.specfile import load_spec, parse_spec
from intertie.model.images import parse_image
from intertie.model.pool import Device
from intertie.model.spec import PythonSpec
from intertie.model.variables import (
    expand_arguments,
    expand_uri,
    expand_variables,
)

DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("text", "normalized"),
    [
        ("python", "docker.io/library/python:latest"),
        ("docker://pytorch/pytorch:2.13_cu", "docker.io/pytorch/pytorch:2.13_cu"),
        ("nvcr.io/nvidia/pytorch:25.01-py3", "nvcr.io/nvidia/pytorch:25.01-py3"),
        (f"localhost:5000/a:1@{DIGEST}", f"localhost:5000/a@{DIGEST}"),
        *(
            (text, "None")
            for text in ("Python", "--help", "a b", "oci:/etc", "a@sha256:1", "a/../b")
        ),
    ],
)
def test_image_references(text: str, normalized: str) -> None:
    assert str(parse_image(text)) == normalized


@pytest.mark.parametrize(
    ("text", "python"),
    [
        ("[a, b]", PythonSpec(requirements=("a", "b"))),
        ("./requirements.txt", PythonSpec(file="requirements.txt")),
        ("3.10", PythonSpec(version="3.10")),
        ("{requirements: uv.lock, version: 3.12}", PythonSpec(file="uv.lock", version="3.12")),
    ],
)
def test_short_forms_of_run_python(text: str, python: PythonSpec) -> None:
    assert parse_spec(f"run: {{command: [x], python: {text}}}".encode()).run.python == python


def test_variables() -> None:
    expected = {
        "A": ("${B}/a", "/scratch/b/a"),
        "B": ("${SCRATCH}/b", "/scratch/b"),
        "PATH": ("/opt:${PATH}", "/opt:/bin"),
        "UNSET_SELF": ("/lib:${UNSET_SELF}", "/lib:"),
        "DEFAULT": ("${NO:-x}", "x"),
        "LITERAL": ("$$ $B ${NO} ${a.b} $${B}", "$$ $B ${NO} ${a.b} ${B}"),
    }
    env = {name: pair[0] for name, pair in expected.items()}
    expanded = expand_variables(env, {"SCRATCH": "/scratch", "PATH": "/bin"})
    assert expanded == {name: pair[1] for name, pair in expected.items()}


def test_arguments_are_expanded_once_and_scripts_are_left_to_their_shell() -> None:
    def expand(*arguments: str, before: tuple[str, ...] = ()) -> tuple[str, ...]:
        return expand_arguments("run.command", arguments, {"A": "${B}", "B": "b" * 999}, before)

    assert expand("${A}", "-c", "${N:-1}", "$${A} $A ${N}") == ("${B}", "-c", "1", "${A} $A ${N}")
    script = "n=2; echo ${n:-1}"
    assert expand("/bin/sh", "-ec", script, "${A}")[2:] == (script, "${B}")
    for options in ("-euo pipefail -c", "-o errexit -c", "-Eec", "+x -c", "-c -O extglob"):
        assert expand(script, before=("tini", "bash", *options.split())) == (script,)
    assert expand("bash", "train.sh", "-c", "${A}")[3] == "${B}"
    with pytest.raises(CallerError, match=r"run.command\[1\]: is too large"):
        expand("x", "${B}" * 999)


@pytest.mark.parametrize(
    "text",
    [
        "run: {command: [x], cwd: '${A}'}",
        "run: {command: [x]}\ndata: [{name: d, uri: 's3://bucket/k', path: '${A}'}]",
    ],
)
def test_a_path_refuses_variables(text: str) -> None:
    with pytest.raises(CallerError, match="cannot expand variables"):
        parse_spec(text.encode())


def test_a_uri_gets_the_expanded_value_of_a_variable() -> None:
    env = {"INTERTIE_ARRAY_INDEX": "7", "SHARD": "part-${INTERTIE_ARRAY_INDEX}", "BAD": "${NO}"}
    assert expand_uri("outputs", "s3://b/${SHARD}/", env) == "s3://b/part-7/"
    with pytest.raises(CallerError, match="NO is not set"):
        expand_uri("outputs", "s3://b/${BAD}/", env)


@pytest.mark.parametrize(("depth", "copies"), [(20, 10), (3_000, 1)])
def test_expansion_is_bounded(depth: int, copies: int) -> None:
    env = {f"V{i}": f"${{V{i + 1}}}" * copies for i in range(depth)}
    with pytest.raises(CallerError, match=r"run\.env\.V0"):
        expand_variables(env, {})


NVIDIA = """
cdiVersion: 0.8.0
kind: nvidia.com/gpu
devices:
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
- {name: GPU-b, containerEdits: {deviceNodes: [{path: /dev/nvidia1, major: 195}]}}
- {name: all, containerEdits: {deviceNodes: [{path: /dev/nvidia0}, {path: /dev/nvidia1}]}}
containerEdits:
  deviceNodes: [{path: /dev/nvidiactl}]
  mounts: [{hostPath: /l/libcuda.so.5, containerPath: /usr/lib/libcuda.so.5, options: [ro, bind]}]
  hooks: [{hookName: createContainer, path: /bin/hook, args: [hook, update-ldcache]}]
"""


def test_cdi_adds_only_the_assigned_device(tmp_path: Path) -> None:
    (tmp_path / "nvidia.yaml").write_text(NVIDIA)
    (tmp_path / "broken.json").write_text("{")
    specs = load_specs([str(tmp_path), "/nonexistent"])
    config: dict[str, Any] = {"mounts": []}
    apply_edits(config, edits_for(Device(index=1, uuid="GPU-b", vendor="nvidia", model=""), specs))
    assert [mount["destination"] for mount in config["mounts"]] == [
        "/dev/nvidia1",
        "/dev/nvidiactl",
        "/usr/lib/libcuda.so.5",
    ]
    assert config["hooks"]["createContainer"][0]["path"] == "/bin/hook"
    assert not edits_for(Device(index=0, uuid="", vendor="amd", model=""), specs)


@pytest.mark.parametrize(
    ("line", "needs_all"),
    [
        ("numpy>=2 # see docs/x", False),
        ("a @ git+https://example.com/a.git", False),
        ("https://example.com/a.whl", False),
        ("-f https://example.com/wheels", False),
        ("-e .[dev]", True),
        ("./lib", True),
        ("wheels/a-1-py3-none-any.whl", True),
        ("--find-links wheels", True),
    ],
)
def test_a_build_depends_on_the_code_only_for_local_packages(line: str, needs_all: bool) -> None:
    files = {"req/dev.txt": "-r base.txt", "req/base.txt": f"-r dev.txt\n{line}", "train.py": ""}
    inputs = plan_build(PythonSpec(file="req/dev.txt"), files, files.__getitem__, {})
    assert inputs.plan.is_local == needs_all
    assert inputs.key_files == {"req/base.txt", "req/dev.txt"}


@pytest.mark.parametrize("part", [" ", "a", "[", "${", "a\\\n"])
def test_hostile_requirements_do_not_stall_the_agent(part: str) -> None:
    # With quadratic patterns, each of these takes many minutes.
    files = {"r.txt": f"x{part * 2**18}x"}
    assert plan_build(PythonSpec(file="r.txt"), files, files.__getitem__, {}).plan.commands


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--prefer-binary", "use --only-binary"),
        ("--no-deps", "not recognized"),
        ("-r other.txt", "other.txt was not uploaded"),
    ],
)
def test_a_refused_requirement_names_its_line(line: str, message: str) -> None:
    with pytest.raises(CallerError, match=f"line 2: .*{message}"):
        plan_build(PythonSpec(requirements=("a", line)), (), str, {})


def test_extras_need_a_project() -> None:
    with pytest.raises(CallerError, match=r"run\.python\.extras: needs pyproject"):
        parse_spec(b"run: {command: [x], python: {file: r.txt, extras: [gpu]}}")


def test_the_output_of_a_build_is_shown_without_secrets() -> None:
    progress = BuildProgress(["hunter22"])
    progress.on_line("Downloading torch (176.2MiB)")
    progress.on_line("   Building hunter22==1.0")
    assert progress.text() == "downloading torch (176.2MiB) and 1 more"
    progress.on_line(" Downloaded torch")
    assert progress.text() == "building ***"
    assert warnings_in("warning: a hunter22\n + b==1\n" * 2, ["hunter22"]) == ("a ***",)


@pytest.mark.parametrize("system", ["skypilot", "dstack", "kubernetes", "slurm"])
def test_typical_jobs_of_other_systems_can_be_expressed(system: str) -> None:
    run = load_spec(Path(__file__).parents[2] / "data" / "job_files" / f"{system}.yaml").run
    assert run.image or run.python


@pytest.mark.parametrize("cdi_file", ["", NVIDIA], ids=["missing", "outdated"])
def test_without_a_usable_cdi_file_an_image_gets_only_the_drivers_libraries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cdi_file: str
) -> None:
    (tmp_path / "nvidia.yaml").write_text(cdi_file)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setattr("edge_agent.devices.nvidia.driver_files.find_program", lambda _: "")
    gpus = [Device(index=1, uuid="GPU-b", vendor="nvidia", model="")]
    with pytest.raises(OSError, match="nvidia-ctk cdi generate"):
        device_edits(gpus, [str(tmp_path)])
    for name in ("libcuda.so.1", "libnvidia-ml.so.1", "libcudart.so.12", "libc.so.6"):
        (tmp_path / name).touch()
    (edits,) = device_edits(gpus, [str(tmp_path)])
    (directory,) = library_directories([edits])
    names = {mount.container_path.removeprefix(f"{directory}/") for mount in edits.mounts}
    assert names == {"libcuda.so", "libcuda.so.1", "libnvidia-ml.so.1"}


@pytest.mark.parametrize(
    ("model", "is_compatible"),
    [
        ("NVIDIA GeForce RTX 4090", False),
        ("NVIDIA RTX A6000", False),
        ("NVIDIA T400 4GB", False),
        ("NVIDIA GB10", False),
        ("Tesla T4", True),
        ("NVIDIA H100 80GB HBM3", True),
        ("NVIDIA RTX PRO 6000 Blackwell Server Edition", True),
    ],
)
def test_only_data_center_gpus_get_the_newer_driver_libraries_of_an_image(
    tmp_path: Path, model: str, is_compatible: bool
) -> None:
    names = ["create-symlinks", "enable-cuda-compat", "update-ldcache"]  # Of toolkit 1.18.
    hooks = [{"hookName": "createContainer", "path": "/bin/true", "args": ["h", n]} for n in names]
    devices = [{"name": "0", "containerEdits": {}}]
    spec = {"kind": "nvidia.com/gpu", "devices": devices, "containerEdits": {"hooks": hooks}}
    (tmp_path / "nvidia.json").write_text(json.dumps(spec))
    gpu = Device(index=0, uuid="GPU-a", vendor="nvidia", model=model)
    passed = [
        hook.args[1] for edits in device_edits([gpu], [str(tmp_path)]) for hook in edits.hooks
    ]
    assert passed == (names if is_compatible else ["create-symlinks", "update-ldcache"])
