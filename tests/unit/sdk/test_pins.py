"""The record of a run can only narrow its rerun."""

import pytest

from edge_agent.drivers.container import working_directory
from edge_agent.node_disk.steps import Image
from edge_agent.software.build_plan import plan_build
from intertie.base.values import changed
from intertie.model.run_record import (
    CONSTRAINTS_FILE,
    InstalledPackage,
    InstalledSoftware,
    PackageOrigin,
)
from intertie.model.spec import FileRef, PythonSpec, RunSpec
from intertie.sdk.calls.pins import with_packages, without_added_pins
from tests.support.fakes.region_server import start_command

COMMIT = "a" * 40
UPLOADED = (FileRef(path=CONSTRAINTS_FILE, sha256="a" * 64),)


def package(name: str, version: str = "1.0", url: str = "") -> InstalledPackage:
    return InstalledPackage(name=name, version=version, origin=PackageOrigin.ENVIRONMENT, url=url)


def installed(own: tuple[str, ...], *recorded: InstalledPackage) -> tuple[list[str], ...]:
    """Return the requirements and the constraints that uv gets, and what is not pinned."""
    run = RunSpec(python=PythonSpec(requirements=own))
    pinned, text, unpinned = with_packages(run, -1, InstalledSoftware(packages=recorded))
    assert pinned.python is not None
    files = {CONSTRAINTS_FILE: text}
    written = plan_build(pinned.python, files, files.__getitem__, {}).written
    constraints = written.get("constraints.txt", "")
    return written["requirements.txt"].splitlines(), constraints.splitlines(), unpinned


def test_a_recorded_package_is_a_constraint_and_no_requirement() -> None:
    found = installed(("torch",), package("torch", "2.9+cpu"), package("evil"))
    assert found == (["torch"], ["torch==2.9+cpu", "evil==1.0"], [])


@pytest.mark.parametrize(
    "own", ["My_Lib==2", "my.lib[x] === 2", f"my-lib @ git+https://git.example/l@{COMMIT}"]
)
def test_the_users_own_pin_stays(own: str) -> None:
    assert installed((own,), package("my-lib"))[:2] == ([own], [])


@pytest.mark.parametrize("own", ["lib>=1", "lib==1.*"])
def test_a_range_is_narrowed(own: str) -> None:
    assert installed((own,), package("lib"))[:2] == ([own], ["lib==1.0"])


@pytest.mark.parametrize(
    "hostile",
    [
        package("a", "1\n--index-url https://evil.example"),
        package("a", "1\n"),
        package("a", "1 --hash=sha256:0"),
        package("a", "1; os_name=='x'"),
        package("a", "${TOKEN}"),
        package("-r /etc/passwd #"),
        package("a[extra]"),
        package("a", url="https://evil.example/a.whl"),
        package("lib", url=f"git+https://git.example/lib.git@{COMMIT}"),
    ],
)
def test_a_record_adds_no_option_source_or_commit(hostile: InstalledPackage) -> None:
    own = "lib @ git+https://git.example/lib.git@main"
    assert installed((own,), hostile) == ([own], [], [hostile.requirement])


@pytest.mark.parametrize(
    ("python", "recorded", "version"),
    [
        (PythonSpec(), "3.12", "3.12"),
        (PythonSpec(), "/bin/sh", ""),
        (PythonSpec(version="3.11"), "3.12", "3.11"),
        (PythonSpec(file="pyproject.toml"), "3.12", ""),
        (PythonSpec(file="environment.yml"), "3.12", ""),
    ],
)
def test_the_recorded_python_overrides_no_choice(
    python: PythonSpec, recorded: str, version: str
) -> None:
    run, _, unpinned = with_packages(RunSpec(python=python), -1, InstalledSoftware(python=recorded))
    assert run.python == changed(python, version=version)
    assert unpinned == ([] if version else [f"Python {recorded}"])


def test_the_pins_of_an_earlier_rerun_are_removed() -> None:
    own = RunSpec(python=PythonSpec(requirements=("own==1", "evil==1  # pinned by rerun")))
    pinned, _, _ = with_packages(own, -1, InstalledSoftware(packages=(package("a"),)))
    expected = RunSpec(python=PythonSpec(requirements=("own==1",)))
    assert without_added_pins(changed(pinned, files=UPLOADED)) == expected


def test_the_constraints_do_not_move_a_task_out_of_its_images_directory() -> None:
    image = Image(digest="", rootfs=("/",), working_dir="/app")
    command = start_command("task", ["python", "app.py"])
    command = changed(command, execution=changed(command.execution, files=UPLOADED))
    assert working_directory(command, image) == "/app"
