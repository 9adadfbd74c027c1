"""Configuration keys are few, each is set by some test, and removed ones are explained."""

import re
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from federation.config import Config as FederationConfig
from intertie.base.codec import encode
from serverlib.config import load
from serverlib.gate.settings import Overrides, RuntimeSettings
from tools.docs.configuration import SERVICES, keys_of

REQUIRED = {
    "node": "n1",
    "region": "east",
    "jurisdiction": "DE",
    "scheduler": "localhost:1",
    "federation": "localhost:1",
    "trust_domain": "example.org",
    "state_dir": "/state",
    "identity_dir": "/identity",
}

TESTS = Path(__file__).resolve().parents[1]


def is_set(key: str, sources: Sequence[str]) -> bool:
    """Return whether a source names `section.key`, or names the section and assigns to the key."""
    *path, name = key.split(".")
    section = path[0] if path and path[0] != "providers" else ""
    assignment = re.compile(rf"""{name}(\.\w+)?['"]?\]? ?(=(?!=)|: )""")
    for source in sources:
        if name not in source:
            continue
        if section and (f"{section}.{name}" in source or f"{section}__{name}" in source):
            return True
        starts = (match.start() for match in assignment.finditer(source))
        if section in source and any(_starts_word(source[:start][-2:]) for start in starts):
            return True
    return False


def _starts_word(before: str) -> bool:
    return before in ("__", "\\n") or not re.search(r"\w\Z", before)


@pytest.mark.parametrize("package", SERVICES.values())
def test_every_configuration_key_is_set_by_a_test(package: str) -> None:
    paths = [path for path in TESTS.rglob("*.py") if path.name != Path(__file__).name]
    sources = [path.read_text(encoding="utf-8").lower() for path in paths]
    keys = keys_of(package)
    assert "state_dir" in keys
    untested = [key for key in keys if not is_set(key, sources)]
    assert untested == [], "test the effect of each key, or replace the key with a constant"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('flags = ["replicas.retired=[]"]', True),
        ("load(replicas__retired=[])", True),
        ('{"replicas": {"retired": []}}', True),
        ("# the replicas that were retired", False),
        ("keys(retired=True)", False),
        ("replicas(is_retired=True)", False),
    ],
)
def test_a_word_alone_does_not_count_as_a_key(source: str, expected: bool) -> None:
    assert is_set("replicas.retired", [source]) is expected


def test_there_are_at_most_319_settings() -> None:
    count = sum(len(keys_of(package)) for package in SERVICES.values())
    assert count <= 319, "replace a setting that no operator needs with a constant"


@pytest.mark.parametrize("package", SERVICES.values())
def test_a_removed_setting_is_ignored_wherever_it_is_set(package: str, tmp_path: Path) -> None:
    settings = import_module(f"{package}.config").Config
    file = tmp_path / "config.toml"
    required = [
        f"{name}={REQUIRED[name]}"
        for name, field in settings.model_fields.items()
        if field.is_required()
    ]
    clean = load(settings, flags=required, environment={})
    for key in settings.removed:
        variable = settings.model_config["env_prefix"] + key.replace(".", "__").upper()
        file.write_text(f"{key} = 1")
        for loaded in (
            load(settings, file=file, flags=required, environment={}),
            load(settings, flags=[*required, f"{key}=1"], environment={}),
            load(settings, flags=required, environment={variable: "1"}),
        ):
            assert loaded.model_dump() == clean.model_dump()
            assert loaded.loaded_from.ignored == [key]


async def test_a_removed_setting_in_the_stored_overrides_is_ignored() -> None:
    stored = Overrides(values={"router.full_share": "1", "router.risk_penalty": "2"}, revision=1)
    store = Mock(rows=Mock(get=AsyncMock(return_value=encode(stored))))
    flags = [f"{name}={REQUIRED[name]}" for name in ("trust_domain", "state_dir")]
    settings = RuntimeSettings(store, load(FederationConfig, flags=flags), ["router"], Mock())
    await settings.load()
    assert settings.overrides.values == {"router.risk_penalty": "2"}
    assert settings.config.router.risk_penalty == 2
