"""The demo's task files, output and errors. tests/e2e/test_demo.py runs the demo itself."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from devcluster.plan import read_plan
from examples.demo.main import app
from examples.demo.report import Report
from intertie.errors import Exit, IntertieError
from intertie.formats.policy_file import load_policy
from intertie.formats.specfile import load_spec
from intertie.model.validate import validate
from tests.e2e.tour.context import CORE, EDGE, EUROPE, WEST
from tests.support.plans import with_deferred

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
FILES = sorted((EXAMPLES / "placement").glob("*.yaml"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_placement_example_is_valid_and_documented(path: Path) -> None:
    spec = load_spec(path)
    validate(spec, packed=False)
    assert spec.name == path.stem
    assert f"[{path.stem}](placement/{path.name})" in (EXAMPLES / "README.md").read_text()


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_placement_example_uses_known_regions_and_zones(path: Path) -> None:
    spec, plan = load_spec(path), read_plan(EXAMPLES / "regions.toml")
    regions = {region.id for region in plan.region}
    policy = load_policy(EXAMPLES / "policy.yaml")
    assert set(spec.residency.within) <= {zone.name for zone in policy.zones}
    assert set(spec.placement.prefer) <= regions
    assert spec.latency is None or spec.latency.origin in regions


def test_example_plan_can_defer_west_region() -> None:
    plan = read_plan(EXAMPLES / "regions.toml")
    assert {region.id for region in plan.region} == {EDGE, CORE, WEST, EUROPE}
    assert [region.id for region in with_deferred(plan, WEST).region if region.later] == [WEST]


@pytest.mark.parametrize("name", ["train.yaml", "prepare.yaml", "job.yaml"])
def test_demo_file_is_valid(name: str) -> None:
    validate(load_spec(EXAMPLES / "demo" / name), packed=False)


def test_failed_check_ends_demo(capsys: pytest.CaptureFixture[str]) -> None:
    report = Report()
    report.check([1], "there is one")
    with pytest.raises(IntertieError, match="nothing is lost"):
        report.check(None, "nothing is lost")
    assert capsys.readouterr().out.endswith("ok  there is one\n")


def test_failed_demo_points_to_logs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("intertie.base.programs.SYSTEM_PATH", str(tmp_path))
    result = CliRunner().invoke(app, ["--state", str(tmp_path / "dev")])
    assert result.exit_code == Exit.USAGE
    assert "etcd is not installed" in result.stderr
    assert "log.jsonl" in result.stderr
    assert "KEEP=1" in result.stderr
