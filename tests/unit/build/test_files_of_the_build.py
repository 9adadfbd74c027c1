"""Code generators and environment set-up."""

import re
import shutil
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from tests.support.sources import product_modules
from tools.coverage_floor import read_floors, tally
from tools.environment import PACKAGES, STAMPED_FILES, environment_digest, missing_packages
from tools.generated import GENERATED
from tools.protocol import BASELINE
from tools.stubs import compare, contents, generate

ROOT = Path(__file__).resolve().parent.parent.parent.parent


def test_generating_the_stubs_twice_gives_the_same_files(tmp_path: Path) -> None:
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        generate(tmp_path / name)
    assert contents(tmp_path / "first") == contents(tmp_path / "second") != {}


def test_the_comparison_of_stubs_names_each_kind_of_difference(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert compare({"a": "1", "b": "2"}, {"b": "3", "c": "4"}) == 1
    assert capsys.readouterr().out.splitlines()[:3] == [
        "missing: a",
        "has no proto: c",
        "differs: b",
    ]
    assert compare({"a": "1"}, {"a": "1"}) == 0


def test_coverage_counts_lines_and_branches_of_each_package() -> None:
    summary = {"num_statements": 6, "num_branches": 4, "covered_lines": 5, "covered_branches": 3}
    files = {"client/intertie/billing/metering/merkle.py": {"summary": summary}}
    tallies = tally(files, {"intertie": 0, "intertie.billing.metering": 0, "intertie.meter": 0})
    assert tallies["intertie"].percent == tallies["intertie.billing.metering"].percent == 80.0
    assert tallies["intertie.meter"].total == 0
    assert tallies["intertie.meter"].percent == 0.0


def test_every_package_has_a_minimum_coverage_that_counts_its_files() -> None:
    floors = read_floors()
    assert floors.keys() >= PACKAGES.keys()
    summary = {"num_statements": 1, "num_branches": 0, "covered_lines": 0, "covered_branches": 0}
    files = {str(p.relative_to(ROOT)): {"summary": summary} for p in product_modules().values()}
    tallies = tally(files, floors)
    assert [name for name, floor in floors.items() if not (floor and tallies[name].total)] == []


def test_nothing_is_installed_where_every_program_is_present() -> None:
    assert missing_packages("test") == []
    assert missing_packages("demo") == []


@pytest.mark.parametrize("name", STAMPED_FILES)
def test_the_stamp_changes_with_each_dependency_file(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = environment_digest()
    for each in STAMPED_FILES:
        (tmp_path / each).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / each, tmp_path / each)
    monkeypatch.setattr("tools.environment.ROOT", tmp_path)
    assert environment_digest() == original
    (tmp_path / name).write_text("changed")
    assert environment_digest() != original


def test_the_stamp_covers_both_distributions() -> None:
    assert {"pyproject.toml", "client/pyproject.toml"} <= set(STAMPED_FILES)


def test_every_generated_document_is_listed_once() -> None:
    assert len({document.path for document in GENERATED}) == len(GENERATED)


def test_the_baseline_protects_every_service_of_the_protocol() -> None:
    baseline = FileDescriptorSet.FromString((ROOT / BASELINE).read_bytes())
    protected = {f"{file.package}.{s.name}" for file in baseline.file for s in file.service}
    declared = set()
    for path in (ROOT / "proto" / "intertie").rglob("*.proto"):
        text = path.read_text(encoding="utf-8")
        (package,) = re.findall(r"^package (\S+);", text, re.MULTILINE)
        declared |= {
            f"{package}.{s}" for s in re.findall(r"^service (?:Internal)?(\w+)", text, re.MULTILINE)
        }
    assert "intertie.api.federation.v1.TaskService" in declared
    assert declared <= protected, "buf does not check a service until `make baseline` adds it"
