"""Start times, schedules, `run_if` and counterparts through the `intertie` command."""

import json
from pathlib import Path

import pytest

from intertie.errors import Exit
from tests.e2e.test_pipelines import write
from tests.support.waiting import eventually_sync

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "nightly" / "nightly.yaml"


def show(cluster, name):
    return json.loads(cluster.cli("task", "show", name, "-o", "json").stdout)


def test_the_manual_shows_the_example():
    assert EXAMPLE.read_text() in (ROOT / "docs" / "tasks" / "schedules.md").read_text()


@pytest.mark.heavy
def test_a_nightly_evaluation_is_cleaned_up_after_it_fails(cluster):
    changes = ("evaluate:schedule.cron=* * * * *", "evaluate:run.env.MIN_ACCURACY=0.9")
    options = (part for change in changes for part in ("--set", change))
    secret = {"TOKEN": "a-long-secret"}
    submitted = cluster.cli("submit", EXAMPLE, *options, "--secret", "TOKEN", env=secret)
    assert submitted.returncode == 0, submitted.stderr
    assert "next times" in cluster.cli("task", "show", "evaluate").stdout
    eventually_sync(lambda: "1 succeeded" in cluster.cli("task", "list").stdout, 90, 1)
    assert "'accuracy': 0.75" in cluster.cli("task", "logs", "evaluate[0]").stdout
    assert ":00Z: FAILED, exit code 3" in cluster.cli("task", "logs", "clean-up[0]").stdout

    cluster.cli("task", "rerun", "evaluate[0]", "--set", "name=same-night", "--wait")
    first, again = (cluster.cli("task", "logs", name) for name in ("evaluate[0]", "same-night"))
    assert first.stdout == again.stdout, again.stderr

    paused = cluster.cli("task", "update", "evaluate", "--set", "schedule.paused=true")
    assert paused.returncode == 0, paused.stderr
    assert "paused" in show(cluster, "evaluate")["wait"]["detail"]
    assert cluster.cli("task", "cancel", "evaluate").returncode == 0
    assert cluster.cli("task", "wait", "clean-up").returncode == Exit.TASK_CANCELLED


def test_a_schedule_survives_clearing_the_queue(cluster, tmp_path):
    common = "labels: {case: yearly}\nrun: {command: ['true']}"
    file = write(
        tmp_path,
        f"name: yearly\nschedule: {{cron: '@yearly', time_zone: Asia/Shanghai}}\n{common}",
        f"name: after-yearly\ndepends_on: [yearly]\nrun_if: always\n{common}",
    )
    assert "-01-01 00:00 CST" in cluster.cli("submit", file).stderr
    cluster.cli("task", "cancel", "--label", "case=yearly", "--state", "PENDING", "--yes")
    schedule, step = show(cluster, "yearly"), show(cluster, "after-yearly")
    assert schedule["state"] == step["state"] == "TASK_STATE_PENDING"
    assert "submit its file again" in cluster.cli("task", "rerun", "yearly").stderr
    assert cluster.cli("task", "cancel", "yearly").returncode == 0
    assert show(cluster, "after-yearly")["state"] == "TASK_STATE_CANCELLED"


def test_a_task_starts_at_its_time(cluster, tmp_path):
    file = write(tmp_path, "name: later\nrun: {command: ['true']}")
    done = cluster.cli("submit", file, "--set", "start_at=+3s", "--wait")
    assert (done.returncode, "START_TIME" in done.stderr) == (0, True), done.stderr
    assert "later starts on " in done.stderr
    task = show(cluster, "later")
    assert task["runs"][0]["assign_time"] >= task["scheduled_time"] > task["create_time"]


@pytest.mark.parametrize("code", [0, 3])
def test_steps_run_by_the_outcome_which_stays_that_of_the_pipeline(cluster, tmp_path, code):
    report = "run: {command: 'echo $INTERTIE_UPSTREAM_STATE', shell: true}\ndepends_on: [work]"
    file = write(
        tmp_path,
        f"name: work\nrun: {{command: 'exit {code}', shell: true}}",
        f"name: alert\nrun_if: failure\n{report}",
        f"name: report\nrun_if: always\n{report}",
    )
    done = cluster.cli("submit", file, "--follow")
    assert done.returncode == (Exit.TASK_FAILED if code else 0), done.stderr
    lines = sorted(" ".join(line.split()) for line in done.stdout.splitlines())
    assert lines == (["alert | FAILED", "report | FAILED"] if code else ["report | SUCCEEDED"])


def test_each_member_reads_its_counterpart_and_continues_after_its_retry(cluster, tmp_path):
    produce = (
        "[ $INTERTIE_ARRAY_INDEX/$INTERTIE_RUN != 4/1 ] && "
        "echo part $INTERTIE_ARRAY_INDEX > $INTERTIE_OUTPUT_DIR/part"
    )
    file = write(
        tmp_path,
        f"name: split\nindexes: 2,4,6\nrun: {{command: '{produce}', shell: true}}",
        "name: score\ndata: [{name: part, uri: 'task:split[i]/part'}]\n"
        "run: {command: 'cat $INTERTIE_DATA_PART', shell: true}",
    )
    first = cluster.cli("submit", file, "--wait")
    assert first.returncode == Exit.TASK_FAILED, first.stderr
    assert cluster.cli("task", "logs", "score[6]").stdout == "part 6\n"
    assert "split[4] failed" in show(cluster, "score[4]")["message"]

    assert cluster.cli("task", "retry", "split").returncode == 0
    assert cluster.cli("task", "wait", "score").returncode == 0
    assert cluster.cli("task", "logs", "score[4]").stdout == "part 4\n"
