"""Each page and command belongs to a feature, and shows the labels of that feature."""

import re

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.cli.stability import ProductFeature, feature_of_command, product_features
from tools.docs.stability import page_label
from tools.environment import ROOT

DOCS = ROOT / "docs"
NOT_FEATURES = {
    *("tasks/from-kubernetes.md", "tasks/from-skypilot.md", "tasks/from-slurm.md"),
    *("operate/networks.md", "operate/runbooks.md", "operate/security.md", "operate/sizing.md"),
    *("operate/supported-hosts.md", "billing/monthly-routine.md"),
}
"""Pages that, like the tutorials, only combine or explain the features of other pages."""
LABELLED = [feature for feature in product_features() if feature.labels]


def help_of(path: str) -> str:
    result = CliRunner().invoke(app, [*path.split(), "--help"])
    assert result.exit_code == 0, result.output
    return result.output


def row_of(name: str, text: str) -> str:
    """Return the entry of a command or an option in a help text, on one line."""
    row = re.search(rf"^  {name}\s.*(\n {{4}}.*)*", text, re.MULTILINE)
    assert row, f"the help lacks {name}"
    return " ".join(row[0].split())


def test_each_page_has_a_feature_and_its_label() -> None:
    listed = {page for feature in product_features() for page in feature.pages}
    guides = {
        f"{directory}/{path.name}"
        for directory in ("tasks", "operate", "billing")
        for path in (DOCS / directory).glob("*.md")
        if not path.stem.endswith("tutorial")
    }
    assert guides - listed == NOT_FEATURES, "add the page to client/intertie/cli/stability.toml"
    for page in sorted(listed):
        below_title = (DOCS / page).read_text(encoding="utf-8").splitlines()[2]
        label = below_title if "reference/stability.md" in below_title else ""
        assert label == page_label(page), page


def test_each_command_has_a_feature() -> None:
    text = "".join(page.read_text() for page in (DOCS / "reference/cli").glob("*.md"))
    paths = re.findall(r"^    intertie ([a-z -]*[a-z])", text, re.MULTILINE)
    assert len(paths) > 100
    assert [path for path in paths if feature_of_command(path) is None] == []


@pytest.mark.parametrize("feature", LABELLED, ids=lambda feature: feature.name)
def test_help_has_the_labels(feature: ProductFeature) -> None:
    suffix = f"({', '.join(feature.labels)})"
    for path in feature.commands:
        group, _, name = path.rpartition(" ")
        assert row_of(name, help_of(group)).endswith(suffix)
        assert f"{feature.labels[0].capitalize()}: " in help_of(path)
    for option in feature.options:
        path, _, flag = option.rpartition(" ")
        assert row_of(flag, help_of(path)).endswith(suffix)


def test_the_help_of_a_stable_command_has_no_label() -> None:
    assert "preview" not in help_of("task cancel").lower()
