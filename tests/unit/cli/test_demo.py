"""The demo's task files, output and errors. `make demo` runs the demo itself."""

from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from examples.demo.context import CORE, EDGE, EUROPE, WEST
from examples.demo.reporter import Reporter
from examples.demo.verdicts import failed_checks, show_plan
from intertie.cli.app import app
from intertie.devcluster.plan import read_plan
from intertie.errors import Exit, IntertieError
from intertie.model.money import Money
from intertie.model.states import WaitReason
from intertie.model.task import Check, Plan, Verdict
from intertie.model.validate import validate
from intertie.sdk.policy.file import load_policy
from intertie.sdk.specfile import load_spec

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
FILES = sorted((EXAMPLES / "placement").glob("*.yaml"))
PLAN = Plan(
    chosen="west",
    verdicts=(
        Verdict(
            region="west",
            feasible=True,
            units_now=2,
            cost=Money("EUR", 1),
            checks=(Check("residency", "within CN", "CN/CN-GZ", True),),
        ),
        Verdict(
            region="far",
            feasible=False,
            reason=WaitReason.RESIDENCY,
            checks=(
                Check("state", "an active region", "active", True),
                Check("residency", "within CN", "DE/DE-HE", False),
            ),
        ),
    ),
)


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
    assert [region.id for region in plan.with_deferred(WEST).region if region.later] == [WEST]


def test_show_plan_lists_chosen_region_checks_and_other_failures(
    capsys: pytest.CaptureFixture[str],
) -> None:
    show_plan(Reporter(), PLAN)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert "* west can run now - 1.00 EUR -" in lines
    assert "far cannot run - - - - residency: needs within CN, has DE/DE-HE" in lines
    assert "west residency within CN CN/CN-GZ yes" in lines
    assert "far residency within CN DE/DE-HE NO" in lines
    assert not [line for line in lines if line.startswith("far state")]
    assert failed_checks(PLAN.verdicts[1]) == ["residency"]


def test_failed_check_ends_demo(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = Reporter()
    reporter.check([1], "there is one")
    with pytest.raises(IntertieError, match="nothing is lost"):
        reporter.check(condition=None, text="nothing is lost")
    assert reporter.checks == 1
    assert "there is one" in capsys.readouterr().out


def demo(state: Path, *arguments: str) -> Result:
    return CliRunner().invoke(app, ["demo", "--state", str(state), *arguments])


def test_demo_outside_checkout_reports_clear_error(tmp_path: Path) -> None:
    result = demo(tmp_path / "dev", "--examples", str(tmp_path))
    assert result.exit_code == Exit.NOT_FOUND
    assert "--examples DIR" in result.stderr
    assert not (tmp_path / "dev").exists()


def test_failed_demo_points_to_logs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    result = demo(tmp_path / "dev", "--examples", str(EXAMPLES))
    assert result.exit_code == Exit.USAGE
    assert "etcd is not installed" in result.stderr
    assert "log.jsonl" in result.stderr
    assert "--keep" in result.stderr
