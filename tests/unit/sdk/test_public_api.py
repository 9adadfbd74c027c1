"""The public names of `intertie`, their types, and that examples and docs use nothing else."""

import ast
import inspect
import re
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING, assert_type

import pytest

import intertie
from intertie.model.task import Task
from tests.support.sources import product_modules
from tools.environment import ROOT
from tools.public_names import python_paths

PUBLIC_NAMES = """
    AdminClient AuditClient AuditFilter ChangeClient Client CopyResult Cursor Endpoint Executor
    Freshness Function FunctionCall Gate IntertieError Leaf MeteringClient MeteringError
    PolicyClient PoolClient PortForward ProjectClient Purpose RemoteError SyncClient TaskSpec
    Terminal Timeouts TunnelStream WorkerError check_receipt cls function load_lending load_pipeline
    load_policy load_spec parse_record parse_trust pull_log spec_from_dict verify_log
"""
"""Users depend on these. A change of this list belongs in CHANGELOG.md."""
PUBLIC_MODULES = ("intertie.errors", "intertie.api", "edge_agent.devices.plugin")
NOT_IMPORTS = {"intertie.cli", "intertie.functions"}
"""Users may run `python -m intertie.cli`, and configure the logger `intertie.functions`."""
EXEMPT = (ROOT / "docs" / "internals", ROOT / "examples" / "demo")
"""Pages for contributors, and the demo, which starts and breaks a cluster with `devcluster`."""
DISTRIBUTIONS = {
    "dotenv": ["python-dotenv"],
    "google": ["googleapis-common-protos", "protobuf"],
    "grpc": ["grpcio"],
    "tomli_w": ["tomli-w"],
    "yaml": ["pyyaml"],
}
"""The distributions of the imported packages that have another name."""

if TYPE_CHECKING:

    def check_types(client: intertie.SyncClient, spec: intertie.TaskSpec) -> None:
        """Fail `mypy --strict` if it accepts a wrong call: it reports an unused `ignore`."""
        assert_type(intertie.SyncClient.from_context().create_task(spec), Task)
        assert_type(client.list_tasks(), Iterator[Task])
        assert_type(intertie.load_spec("task.yaml"), intertie.TaskSpec)
        client.craete_task(spec)  # type: ignore[attr-defined]  # no such method
        client.create_task("task.yaml")  # type: ignore[arg-type]  # not a spec
        client.wait("name", timeout=1)  # type: ignore[call-arg]  # no such argument
        intertie.SyncClient.from_context(projekt="x")  # type: ignore[call-arg]  # no such argument
        intertie.SyncKlient()  # type: ignore[attr-defined]  # no such name


@cache
def public_types() -> set[str]:
    """Return the import paths of the types of public calls, and the modules that they are in."""
    paths = python_paths()
    return {path.replace(":", ".") for path in paths} | {path.split(":")[0] for path in paths}


def private_names(text: str) -> set[str]:
    """Return the private modules of Intertie that a program or a page imports or mentions."""
    imported = set(re.findall(r"(?m)^[ >]*import ([\w.]+)", text))
    for module, names in re.findall(r"\bfrom ([\w.]+) import (\([^)]*|.*)", text):
        imported |= {f"{module}.{name}" for name in re.findall(r"\w+", names)}
    mentioned = set(re.findall(r"\bintertie(?:\.\w+)+", text)) - NOT_IMPORTS
    return {
        name
        for name in imported | mentioned
        if name != "intertie"
        and ".".join(name.split(".")[:2]) in product_modules()
        and not name.startswith(PUBLIC_MODULES)
        and name not in public_types()
    }


def test_the_public_names_are_pinned() -> None:
    assert sorted(intertie.__all__) == dir(intertie) == PUBLIC_NAMES.split()


def test_type_checkers_see_each_name_where_the_interpreter_finds_it() -> None:
    declared = {
        alias.name: str(node.module)
        for node in ast.walk(ast.parse(inspect.getsource(intertie)))
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("intertie.")
        for alias in node.names
    }
    assert declared == intertie._HOMES
    assert sorted(declared) == sorted(intertie.__all__)
    for name, module in declared.items():
        assert getattr(intertie, name) is getattr(sys.modules[module], name)


def test_the_reference_page_has_every_public_name() -> None:
    page = (ROOT / "docs" / "reference" / "sdk.md").read_text(encoding="utf-8")
    documented = re.findall(r"(?m)^::: intertie\.(\w+)$", page)
    assert set(intertie.__all__) - set(documented) == {"TaskSpec"}  # It has a page of its own.


def test_the_sync_client_has_the_methods_of_the_client() -> None:
    missing = set(dir(intertie.Client)) - set(dir(intertie.SyncClient))
    async_only = {"metering", "connect_port", "connect_ssh"}
    assert {name for name in missing if not name.startswith("_")} == async_only


@pytest.mark.parametrize(
    "text",
    [
        "from intertie.sdk.client import Client",
        "from intertie import (\n    Client,\n    sdk,\n)",
        "from serverlib.model.agent_session import StartRun",
        "import serverlib.config",
        "Call `intertie.formats.specfile.load_spec`.",
    ],
)
def test_a_private_name_is_recognized(text: str) -> None:
    assert private_names(text)


def test_examples_and_docs_use_only_public_names() -> None:
    paths = [*ROOT.glob("README*.md"), ROOT / "client" / "README.md", *ROOT.glob("docs/**/*.md")]
    paths += [*ROOT.glob("examples/**/*.py"), *ROOT.glob("examples/**/*.md")]
    found = {
        str(path.relative_to(ROOT)): names
        for path in paths
        if not any(map(path.is_relative_to, EXEMPT))
        and (names := private_names(path.read_text(encoding="utf-8")))
    }
    assert found == {}


def test_the_client_declares_exactly_the_packages_that_it_imports() -> None:
    project = tomllib.loads((ROOT / "client" / "pyproject.toml").read_text("utf-8"))["project"]
    extras = [each for extra in project["optional-dependencies"].values() for each in extra]
    declared = {re.split("[<>=]", each)[0] for each in project["dependencies"] + extras}
    pattern = re.compile(r"(?m)^ *(?:from (\w+)[\w.]* import |import (\w+)[\w.]*(?:$| as |  #))")
    imported = {
        "".join(groups)
        for name, path in product_modules().items()
        if name.startswith("intertie")
        for groups in pattern.findall(path.read_text(encoding="utf-8"))
    }
    imported -= {"intertie", *sys.stdlib_module_names}
    needed = {each for name in imported for each in DISTRIBUTIONS.get(name, [name])}
    assert declared == needed | {"tzdata"}  # zoneinfo imports it
