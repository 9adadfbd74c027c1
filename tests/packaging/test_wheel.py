"""The two wheels have the right files, and work when they are installed outside the checkout."""

import subprocess
import sys
import tempfile
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.support.cluster import make_cluster
from tests.support.packaging import WITHOUT_LINUX, Installed
from tools.environment import ROOT

SERVER_PACKAGES = (
    "serverlib",
    "federation",
    "regional",
    "edge_agent",
    "servercli",
    "twin",
    "devcluster",
)

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(500),
]  # building and installing downloads the dependencies

IMPORT_PACKAGES = """
import importlib, pkgutil, sys
EXTRA = (  # These need the extras `postgres` and `twin`.
    "serverlib.store.sql.postgres.",
    "twin.rehearsal.html",
)
for package in sys.argv[1:]:
    for found in pkgutil.walk_packages(importlib.import_module(package).__path__, package + "."):
        if not found.name.endswith("__main__") and not found.name.startswith(EXTRA):
            importlib.import_module(found.name)
            print(found.name)
"""
OPEN_POSTGRES = """
from intertie.errors import IntertieError
from serverlib.store.open import open_store
try:
    open_store("postgresql://somebody@somewhere/something")
except IntertieError as refused:
    print(refused.reason, refused.remedy)
"""
READ_FROM_S3 = """
import asyncio, intertie
from intertie.sdk.calls.checkpoints import _read_object
try:
    asyncio.run(_read_object("s3://bucket/key").__anext__())
except intertie.IntertieError as refused:
    print(refused.remedy)
"""
CLI = "from intertie.cli import main; main()"
USE_SDK = """
import intertie

@intertie.function(cpu=0.1, memory="256MiB")
def double(n):
    return 2 * n

print(double.remote(21))
with intertie.SyncClient.from_context() as client:
    print(client.find_task("copy").state.name)
"""
TASK = """
name: copy
run: {shell: true, command: 'cp input.txt "$INTERTIE_OUTPUT_DIR/result.txt"', workdir: .}
resources: {cpu: 0.1, memory: 64MiB, disk: 64MiB}
outputs: [{path: result.txt}]
"""


def package_files(wheel: Path) -> set[str]:
    """Return the files of a wheel outside its metadata, which must include the licence."""
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
    metadata = {name for name in names if ".dist-info/" in name}
    assert any(name.endswith("/LICENSE") for name in metadata)
    return names - metadata


def source_files(directory: Path, *packages: str) -> set[str]:
    """Return the files of packages that git tracks or would track."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *packages]
    names = subprocess.check_output(command, cwd=directory, text=True).splitlines()
    return {name for name in names if (directory / name).exists()}


def test_the_client_wheel_has_one_package_with_its_data_files(client_wheel: Path) -> None:
    files = package_files(client_wheel)
    assert files == source_files(ROOT / "client", "intertie")
    assert {"intertie/py.typed", "intertie/formats/invoice.html.j2"} <= files


def test_the_server_wheel_has_the_other_packages_and_no_simulator(server_wheel: Path) -> None:
    files = package_files(server_wheel)
    assert files == source_files(ROOT, *SERVER_PACKAGES)
    assert {f"{package}/py.typed" for package in SERVER_PACKAGES} <= files
    assert [name for name in files if {"simulator", "swarm"} & set(Path(name).parts)] == []


def test_every_client_module_imports_without_the_server_and_linux(client: Installed) -> None:
    imported = client.run(client.python, "-I", WITHOUT_LINUX, IMPORT_PACKAGES, "intertie")
    assert "intertie.sdk.sync" in imported.split()


def test_the_newest_allowed_protobuf_is_what_gets_installed(client: Installed) -> None:
    program = "import google.protobuf as p; print(p.__version__)"
    version = client.run(client.python, "-I", "-c", program)
    assert version.startswith("7."), "the wheel must be tested beside the newest major allowed"


def test_the_installed_command_prints_its_version(client: Installed) -> None:
    text = (ROOT / "client" / "pyproject.toml").read_text(encoding="utf-8")
    output = client.run(client.directory / "bin" / "intertie", "version")
    assert tomllib.loads(text)["project"]["version"] in output


@pytest.mark.parametrize("arguments", ["dev up", "server agent serve --config agent.toml"])
def test_a_server_command_names_the_missing_distribution(client: Installed, arguments: str) -> None:
    command = [str(client.directory / "bin" / "intertie"), *arguments.split()]
    done = subprocess.run(
        command, cwd=client.directory, capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    assert "needs intertie-server" in done.stderr


def test_a_checkpoint_in_s3_names_the_missing_package(client: Installed) -> None:
    assert "pip install obstore" in client.run(client.python, "-I", "-c", READ_FROM_S3)


def test_the_client_alone_runs_a_task_and_a_function_without_linux(
    client: Installed, tmp_path: Path
) -> None:
    task = tmp_path / "task.yaml"
    task.write_text(TASK, encoding="utf-8")
    (tmp_path / "input.txt").write_text("hello", encoding="utf-8")
    cluster = make_cluster(agents=1)
    cluster.per_task_users = False

    def run(code: str, *arguments: str | Path) -> str:
        context = f"INTERTIE_CONFIG={cluster.layout.context_file}"
        return client.run("env", context, client.python, "-I", WITHOUT_LINUX, code, *arguments)

    try:
        cluster.up(cluster.agents)
        run(CLI, "plan", task)
        run(CLI, "submit", task, "--follow")
        run(CLI, "task", "outputs", "copy", "--download", tmp_path / "out")
        assert (tmp_path / "out" / "result.txt").read_text(encoding="utf-8") == "hello"
        assert run(USE_SDK).split() == ["42", "SUCCEEDED"]
        run(CLI, "bill", "statement")
        run(CLI, "bill", "metering", "pull", "logs")
        run(CLI, "bill", "verify", "--trust=logs/trust.policy", "logs")
    finally:
        cluster.end()


def test_both_parts_from_a_git_url_run_a_first_task(tmp_path: Path) -> None:
    installed = Installed(tmp_path / "venv")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", installed.directory], check=True)
    url = f"git+{ROOT.as_uri()}"
    installed.install(f"{url}#subdirectory=client", url)
    with tempfile.TemporaryDirectory(prefix="it-") as home:
        Path(home).chmod(0o755)
        (work := Path(home, "work")).mkdir()
        variables = (f"INTERTIE_DEV_STATE={home}/dev", f"INTERTIE_CONFIG={home}/dev/context.toml")
        intertie = ("env", "-C", work, *variables, installed.directory / "bin" / "intertie")
        try:
            installed.run(*intertie, "dev", "up")
            output = installed.run(*intertie, "submit", "--follow", "--", "expr", "6", "*", "7")
        finally:
            installed.run(*intertie, "dev", "down")
    assert "42" in output.split()


def test_every_server_module_imports_without_the_development_tools(server: Installed) -> None:
    imported = server.run(server.python, "-I", "-c", IMPORT_PACKAGES, *SERVER_PACKAGES).split()
    assert {name.split(".")[0] for name in imported} == set(SERVER_PACKAGES)


def test_a_postgres_store_without_its_extra_names_the_extra(server: Installed) -> None:
    output = server.run(server.python, "-I", "-c", OPEN_POSTGRES)
    assert output.startswith("CONFIG_INVALID")
    assert "[postgres]" in output
