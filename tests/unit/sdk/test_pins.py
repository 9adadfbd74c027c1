"""The requirements that a rerun gets from the record of a run."""

from intertie.model.run_record import InstalledPackage, InstalledSoftware, PackageOrigin
from intertie.model.spec import PythonSpec, RunSpec
from intertie.sdk.calls.pins import with_packages

COMMIT = "a" * 40


def package(name: str, version: str = "1.0", url: str = "") -> InstalledPackage:
    return InstalledPackage(name=name, version=version, origin=PackageOrigin.ENVIRONMENT, url=url)


def test_pins_keep_credentials_and_take_no_source_from_the_record() -> None:
    own = "lib @ git+https://${TOKEN}@git.example/lib.git"
    run = RunSpec(python=PythonSpec(requirements=("torch", f"{own}@main")))
    hostile = [
        package("a", "1\n--index-url https://evil.example"),
        package("b", url=f"git+https://evil.example/b@{COMMIT}"),
    ]
    lib = package("lib", url=f"git+https://git.example/lib.git@{COMMIT}")
    software = InstalledSoftware(
        python="3.12", packages=(package("torch", "2.9+cpu"), lib, *hostile)
    )
    pinned, unpinned = with_packages(run, -1, software)
    lines = ("torch", f"{own}@{COMMIT}", "torch==2.9+cpu  # pinned by rerun")
    assert (pinned.python, unpinned) == (PythonSpec(requirements=lines, version="3.12"), hostile)
    assert with_packages(pinned, -1, software)[0] == pinned
