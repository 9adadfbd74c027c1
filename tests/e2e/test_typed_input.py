"""What a person types reaches the program unchanged, and a task has a name in any script."""

import json
import random
import shutil
import subprocess

import pytest

from tests.support.cluster import RealCluster

PARTS = [*" #:,'\"[]{}&*!|>%@`\\\n\t=-~", "null", "010", "1e3", "微调", "é", "🎉", "\x85", "\u2028"]
DUMP = "import json, os, sys; json.dump([sys.argv[1:], dict(os.environ)], sys.stdout)"
PIPELINE = """
name: 微调
array: 2
run: {shell: true, command: echo $INTERTIE_ARRAY_INDEX > $INTERTIE_OUTPUT_DIR/n}
---
name: évaluation
data: [{name: model, uri: "task:微调[1]/n"}]
run: {shell: true, command: cp $INTERTIE_DATA_MODEL $INTERTIE_OUTPUT_DIR/n}
"""


def ok(cluster: RealCluster, *arguments, **options) -> str:
    done = cluster.cli(*arguments, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_each_option_reaches_the_environment_as_typed(cluster: RealCluster):
    choose = random.Random(7)
    texts = ["you are #1", "#ff0000", *("".join(choose.choices(PARTS, k=5)) for _ in range(40))]
    options = []
    for i, text in enumerate(texts):
        options += ["--env", f"E{i}={text}", "--set", f"run.env.S{i}={text}"]
    options += ["--workdir", "", "--name", "run #2", "--wait", "--", "python3", "-c", DUMP]
    ok(cluster, "submit", *options, *texts)
    arguments, environment = json.loads(ok(cluster, "task", "logs", "run #2"))
    assert arguments == texts
    for prefix in "ES":
        assert [environment[f"{prefix}{i}"] for i in range(len(texts))] == texts


def test_a_secret_from_a_windows_file_is_only_the_token(cluster: RealCluster):
    ok(cluster, "secret", "set", "SAVED", stdin="\ufeffhf_abc\r\n")
    options = ("--workdir", "", "--set", "run.secrets=[SAVED]", "--wait")
    ok(cluster, "submit", *options, "--", "sh", "-c", 'test "$SAVED" = "hf_""abc"')


def test_names_in_any_script_work_in_references_and_filters(cluster: RealCluster, tmp_path):
    (tmp_path / "p.yaml").write_text(PIPELINE, encoding="utf-8")
    ok(cluster, "submit", tmp_path / "p.yaml", "--set", "微调:labels.team=视觉组", "--wait")
    ok(cluster, "task", "outputs", "évaluation", "--download", tmp_path / "out")
    assert (tmp_path / "out" / "n").read_text() == "1\n"
    assert "微调" in ok(cluster, "task", "list", "--filter", 'display_name = "微*"')


@pytest.mark.skipif(not shutil.which("ssh"), reason="needs OpenSSH's client")
def test_ssh_reads_the_entries_of_such_tasks(cluster: RealCluster, tmp_path):
    hosts = set()
    for name in ("训练", "推理 #2"):
        ok(cluster, "submit", "--workdir", "", "--name", name, "--wait", "--", "true")
        options = ("--out", tmp_path / "config", "-o", "json")
        written = ok(cluster, "task", "ssh-config", name, *options)
        hosts.add(host := json.loads(written)["host"])
        shown = subprocess.check_output(["ssh", "-G", "-F", tmp_path / "config", host], text=True)
        assert f"'{name}'" in shown
    assert len(hosts) == 2
