"""Run the tutorials as they are written, and compare the output with what they show."""

import itertools
import json
import re
import ssl
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.hubs import hub_pages
from tests.support.tutorial import ROOT, Shell, missing_lines, open_shell
from tests.support.web_server import WebServer

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def shell() -> Iterator[Shell]:
    with open_shell() as shell:
        yield shell


def test_only_figures_and_spacing_may_differ_from_the_sample() -> None:
    output = "sweep[2]  SUCCEEDED   1m12s  0.25 EUR  agent-1\n"
    assert not missing_lines("sweep[0] SUCCEEDED 3s 1.00 EUR ...", output)
    for wrong in ("sweep[0] FAILED 3s", "SUCCEEDED 3s 1.00 USD", "EUR 7 agent-1"):
        assert missing_lines(wrong, output) == [wrong]


@pytest.mark.heavy
@pytest.mark.timeout(1200)
def test_the_training_tutorial(shell: Shell) -> None:
    """It installs scikit-learn from the package index."""
    output = shell.follow("tasks/training-tutorial.md")
    assert "resuming after epoch 3\nepoch 4:" in output
    assert "[7, 8, 9]" in output
    assert shell.run("ls digits/sweep/*/model.joblib").count("model.joblib") == 3


def publish_reviews(hub: WebServer) -> None:
    """Serve generated reviews in the format of the tutorial's data set."""
    adjectives = (("dull", "bad", "slow", "flat"), ("warm", "funny", "clever", "fresh"))
    rows = [
        {"text": f"a {first} and {second} story", "label": label}
        for label, words in enumerate(adjectives)
        for first, second in itertools.permutations(words, 2)
    ]
    data = "\n".join(map(json.dumps, rows)).encode()
    hub.files |= hub_pages("datasets/SetFit/sst2", {"train.jsonl": data})


@pytest.mark.heavy
@pytest.mark.timeout(1200)
def test_the_workspace_tutorial(shell: Shell, tmp_path: Path) -> None:
    """It installs scikit-learn from the package index. A local server stands in for the Hub."""
    page = "tasks/workspace-tutorial.md"
    steps = (ROOT / "docs" / page).read_text(encoding="utf-8").partition("## Create a")[2]
    assert 0 < "".join(re.findall(r"```sh\n(.*?)```", steps, re.DOTALL)).count("\n") <= 12
    with closing(WebServer(tmp_path)) as hub:
        publish_reviews(hub)
        shell.run(f"cat {ssl.get_default_verify_paths().cafile} {hub.certificate} > ca.pem")
        shell.run(f"export HF_ENDPOINT={hub.url('')} SSL_CERT_FILE=$PWD/ca.pem")
        output = shell.follow(page)
    assert "C=10: accuracy" in output
    names = re.findall(r"\b(?:prepare|sweep|evaluate)\b", shell.run("intertie task list"))
    assert sorted(names) == ["evaluate", "evaluate", "prepare", "sweep"]


@pytest.mark.heavy
def test_a_task_moves_from_east_to_west(shell: Shell) -> None:
    assert re.search(r"starting at step [1-9]", shell.follow("tasks/savings.md"))


@pytest.mark.heavy
def test_the_twin_tutorial(shell: Shell) -> None:
    output = shell.follow("operate/twin-tutorial.md")
    shell.run("grep -q data:image/svg+xml earnings.html")
    # Guests ask for 30% of 32 GPUs at 1.50 EUR, and the pool has room for nearly all of them.
    [earned] = re.findall(r"pool earns ([\d,]+) ±", output)
    assert int(earned.replace(",", "")) == pytest.approx(0.3 * 32 * 1.5 * 24 * 30, rel=0.2)
