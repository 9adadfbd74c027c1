"""Migration steps are frozen, and their lists only grow (CONTRIBUTING.md)."""

import ast
import hashlib
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from devcluster import layout
from intertie.billing.charges import schema_1, schema_2
from intertie.billing.pricing.charges import Charge
from serverlib.migrations import Migrations
from serverlib.store import journal
from serverlib.store.backup import archive
from serverlib.store.sql import migrations
from serverlib.store.sql.sqlite import SqliteDatabase
from tools.environment import ROOT

FORMATS: dict[str, Migrations[Any]] = {
    "SQL store": migrations.MIGRATIONS,
    "Agent journal": journal.MIGRATIONS,
    "`dev` directory": layout.MIGRATIONS,
    "Backup": archive.MIGRATIONS,
}
STEPS = {
    "SQL store": (
        5,
        [
            "migration_6.move_locations",
            "migration_7.create_charge_tables",
            "migration_8.add_device_models",
        ],
    ),
    "Agent journal": (4, []),
    "`dev` directory": (5, []),
    "Backup": (5, []),
}
"""The oldest version of each format, and its steps. Only append to this."""
FROZEN = {
    "intertie.billing.charges.schema_1": "32ceb294f7395e25",
    "intertie.billing.charges.schema_2": "25836d0bb01b1f6c",
    "serverlib.store.sql.migration_6": "05e94805b1be8efe",
    "serverlib.store.sql.migration_7": "b484eb706d822689",
    "serverlib.store.sql.migration_8": "b484eb706d822689",
    "serverlib.store.sql.schema_1": "c28479cfb42b3bc4",
}
"""The digest of each frozen module's code. After its release, add a step instead of editing it."""
LIBRARIES = {"msgspec", "sqlalchemy", *sys.stdlib_module_names} - {"importlib"}


def syntax_of(module: str) -> ast.Module:
    spec = find_spec(module)
    assert spec is not None
    return ast.parse(Path(str(spec.origin)).read_text())


def imports_of(syntax: ast.Module) -> Iterator[str]:
    for node in ast.walk(syntax):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield "." * node.level + (node.module or "")


def digest_of(syntax: ast.Module) -> str:
    """Comments and docstrings may change. `ast.dump` differs between versions of Python."""
    docstrings = {id(node.value) for node in ast.walk(syntax) if isinstance(node, ast.Expr)}
    parts = []
    for node in ast.walk(syntax):
        if isinstance(node, ast.Constant):
            parts.append("" if id(node) in docstrings else repr(node.value))
        elif not isinstance(node, ast.Expr):
            parts.append(getattr(node, "id", "") + getattr(node, "attr", type(node).__name__))
    return hashlib.sha256(" ".join(filter(None, parts)).encode()).hexdigest()[:16]


@pytest.mark.parametrize("name", FORMATS)
def test_a_list_of_steps_only_grows(name: str) -> None:
    steps = FORMATS[name].steps
    names = [f"{step.__module__.rpartition('.')[2]}.{step.__name__}" for step in steps]
    assert (FORMATS[name].oldest, names) == STEPS[name]
    assert {step.__module__ for step in steps} <= set(FROZEN)


@pytest.mark.parametrize("module", FROZEN)
def test_a_step_is_unchanged(module: str) -> None:
    assert digest_of(syntax_of(module)) == FROZEN[module]


@pytest.mark.parametrize("module", FROZEN)
def test_a_step_imports_no_live_code(module: str) -> None:
    ours = {name for name in imports_of(syntax_of(module)) if name.split(".")[0] not in LIBRARIES}
    assert ours <= set(FROZEN)


@pytest.mark.parametrize("module", FROZEN)
def test_a_step_never_refuses(module: str) -> None:
    assert not [n for n in ast.walk(syntax_of(module)) if isinstance(n, ast.Raise | ast.Assert)]


@pytest.mark.parametrize("name", FORMATS)
def test_the_page_of_formats_has_each_version(name: str) -> None:
    page = (ROOT / "docs/reference/stored-formats.md").read_text()
    (row,) = (line for line in page.splitlines() if line.startswith(f"| {name} |"))
    versions = {int(cell) for cell in row.replace(",", "|").split("|") if cell.strip().isdigit()}
    assert versions == set(range(FORMATS[name].oldest, FORMATS[name].newest + 1))


def test_temporary_and_stored_charges_have_the_columns_of_their_class(tmp_path: Path) -> None:
    database = SqliteDatabase(tmp_path / "store.sqlite")
    database.create()
    database.migrate()
    with (
        closing(sqlite3.connect(database.path)) as stored,
        closing(sqlite3.connect(":memory:")) as temporary,
    ):
        temporary.executescript(";".join((*schema_1.STATEMENTS, *schema_2.STATEMENTS)))
        for table in schema_1.KEYS:
            for connection in (stored, temporary):
                columns = connection.execute("SELECT name FROM pragma_table_info(?)", (table,))
                assert [name for (name,) in columns] == [*Charge.__struct_fields__, "label"]


def test_a_removed_setting_is_never_used_again() -> None:
    for package in ("federation", "regional", "edge_agent"):
        settings = import_module(f"{package}.config").Config
        for key in settings.removed:
            section, _, name = key.partition(".")
            fields = settings.model_fields.get(section)
            assert fields is None or name not in fields.annotation.model_fields
