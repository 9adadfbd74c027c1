"""What the four users of `bench.consortium` submit, and how they look after it."""

import re
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from bench import consortium_job
from bench.consortium_sites import Consortium, log
from tests.support.sites.host import Host

FULL_MINUTES = 20
STEP_S = 1
POLL_S = 10
PROGRAM = Path(consortium_job.__file__)
SMALL = {"cpu": 0.5, "memory": "256MiB", "disk": "128MiB"}
EVALUATE = {
    "name": "evaluate",
    "run": {"shell": True, "command": "cat data/models/*/result > $INTERTIE_OUTPUT_DIR/result"},
    "data": [{"name": "models", "uri": "task:sweep"}],
    "resources": SMALL,
}
SERVICE = {
    "name": "digest",
    "kind": "service",
    "run": {"command": ["python3", "job.py", "serve"], "workdir": "."},
    "resources": {**SMALL, "accelerators": 1},
    "service": {"replicas": {"min": 2}},
}


@dataclass
class TrialJob:
    """A task or an array. `results` has what its user got, by index; None stands for a failure."""

    user: Host
    name: str
    mode: str
    steps: int
    fields: dict[str, Any]
    results: dict[int, str | None] = field(default_factory=dict)
    ended_s: float = 0

    def __str__(self) -> str:
        return f"{self.user.name}-{self.name}"

    @property
    def size(self) -> int:
        """The number of results."""
        return int(self.fields.get("array", 1))

    def spec(self) -> dict[str, Any]:
        """Return the task file. The job needs a model and a package from the internet."""
        arguments = f"{self.mode} data/model/weights {self} {self.steps} {STEP_S}".split()
        return {
            "name": self.name,
            "kind": "training" if self.mode == "train" else "batch_inference",
            "run": {
                "command": ["python", "job.py", *arguments],
                "workdir": ".",
                "python": ["alpha"],
            },
            "data": [{"name": "model", "uri": "hf://team/model"}],
            "resources": {**SMALL, "accelerators": 1},
            **self.fields,
        }

    def expected(self, model: Path, index: int) -> str:
        """Return the result of an uninterrupted run on this machine."""
        with tempfile.TemporaryDirectory() as directory:
            env = dict.fromkeys(("INTERTIE_OUTPUT_DIR", "INTERTIE_CHECKPOINT_DIR"), directory)
            env["INTERTIE_ARRAY_INDEX"] = str(index)
            command = (sys.executable, "-I", PROGRAM, self.mode, model, self, self.steps, 0)
            subprocess.run(list(map(str, command)), env=env, check=True, capture_output=True)
            return Path(directory, "result").read_text()


def plan_jobs(sites: Consortium) -> list[TrialJob]:
    """Return jobs that last about as long as the faults, with a training at each site."""
    ann, bob, chen, dana = sites.users.values()
    steps = round(0.9 * sites.duration_s / STEP_S)
    # In a trial of 20 minutes, this is the default interval.
    saved = {"checkpoint": {"interval": f"{sites.duration_s / 2:.0f}s"}}
    return [
        TrialJob(ann, "train", "train", steps, {**saved, "placement": {"prefer": ["campus"]}}),
        TrialJob(chen, "train", "train", steps, {**saved, "placement": {"prefer": ["lab"]}}),
        TrialJob(dana, "train", "train", steps, {**saved, "placement": {"prefer": ["metro"]}}),
        TrialJob(ann, "gang", "train", steps, {**saved, "gang": {"nodes": 2}}),
        TrialJob(chen, "batch", "infer", steps // 3, {**saved, "array": 6, "max_parallel": 2}),
        TrialJob(bob, "sweep", "train", steps // 4, {"array": 8, "max_parallel": 2}),
    ]


def _write_project(user: Host, *specs: dict[str, Any]) -> str:
    directory = specs[0]["name"]
    user.write(f"{directory}/job.py", PROGRAM.read_text())
    user.write(f"{directory}/task.yaml", yaml.safe_dump_all(specs))
    return f"{directory}/task.yaml"


def submit(job: TrialJob) -> None:
    """Submit a job from a laptop, or the sweep from a workspace behind the proxy."""
    if job.name != "sweep":
        job.user.run(f"intertie submit {_write_project(job.user, job.spec())}")
        return
    path = _write_project(job.user, job.spec(), EVALUATE)
    job.user.run(f"""
        intertie workspace create desk --allow-submit --disk 256MiB --set placement.prefer=[campus]
        intertie task cp sweep desk:sweep
        intertie task exec desk -- intertie submit {path}
        intertie task checkpoint desk --save""")


def check_workspace(sites: Consortium) -> bool:
    """Assert that the workspace still has its files, and can see what it has submitted."""
    bob = sites.users["bob"]
    follow_advice(sites, bob, bob.json("intertie task show desk"))
    assert bob.run("intertie task exec desk -- cat sweep/job.py") == PROGRAM.read_text()
    return "evaluate" in bob.run("intertie task exec desk -- intertie task list")


def follow_advice(sites: Consortium, user: Host, task: dict[str, Any]) -> None:
    """Retry a held task, and give up what is at the lost site if `task show` suggests that."""
    name = task["name"]
    state = task["state"].removeprefix("TASK_STATE_")
    lost_for = (time.perf_counter() - sites.lost_at_s) / sites.duration_s if sites.lost else 0
    command = ""
    if state == "HELD":
        command = f"intertie task retry {name}"
    elif state in ("UNKNOWN", "PENDING") and lost_for > 0.1 and "wait" in task:
        advice = task["wait"].get("next", "")
        is_shortened = sites.duration_s < FULL_MINUTES * 60
        is_due = "task fence" in advice or (is_shortened and lost_for > 0.6)
        if task.get("region") == sites.lost and is_due:
            command = f"intertie task fence {name} --yes"
        elif "--from-start" in advice and sites.names_lost_site(task["wait"]):
            command = f"intertie task retry {name} --from-start"
    if command:
        user.run(command)
        cause = task.get("held") or task.get("wait")
        sites.count("user_actions", f"{user.name}: {command} after {cause}")


def _download(user: Host, task: dict[str, Any]) -> str | None:
    if task["state"] != "TASK_STATE_SUCCEEDED":
        log.warning("%s: %s", task["name"], task.get("message"))
        return None
    user.run(f"intertie task outputs {task['name']} --download {task['name']} --force")
    return user.path(f"{task['name']}/result").read_text()


def _poll(sites: Consortium, job: TrialJob) -> None:
    user = job.user
    if job.size == 1:
        tasks = [user.json(f"intertie task show {job.name}")]
    else:
        tasks = user.json(f"intertie task list {job.name}")["tasks"]
    for task in tasks:
        follow_advice(sites, user, task)
    if not sites.lost:
        return
    if job.name == "sweep":
        follow_advice(sites, user, user.json("intertie task show desk"))
        last = user.json("intertie task show evaluate")
        follow_advice(sites, user, last)
        if "end_time" in last:
            rows = (_download(user, last) or "").splitlines(keepends=True)
            job.results = dict.fromkeys(range(job.size)) | dict(enumerate(rows))
        return
    # Newest first, so that a lost output does not hold up the later ones.
    for task in sorted(tasks, key=lambda each: each.get("end_time", ""), reverse=True):
        if "end_time" in task and task.get("index", 0) not in job.results:
            job.results[task.get("index", 0)] = _download(user, task)


def attend(sites: Consortium, job: TrialJob) -> None:
    """Look at a job regularly, and download its results once a site has been lost."""
    while len(job.results) < job.size and not sites.ended.wait(POLL_S):
        try:
            _poll(sites, job)
        except AssertionError as error:
            log.info("%s will try again: %s", job, error)
    job.ended_s = time.perf_counter()
    log.warning("%s has %d of %d results", job, len(job.results), job.size)


class ServiceCaller:
    """Deploys the service, and calls it with the commands that `service deploy` prints."""

    def __init__(self, sites: Consortium) -> None:
        self._sites = sites
        self._user = sites.users["dana"]
        self._commands: list[str] = []
        self.answered: list[bool] = []

    def deploy(self) -> None:
        """Wait until the service is ready."""
        printed = self._user.run(f"intertie service deploy {_write_project(self._user, SERVICE)}")
        (export,) = re.findall(r"export INTERTIE_API_KEY=\S+", printed)
        self._commands = [f"{export}; {curl}" for curl in re.findall(r"(curl .*)/\n", printed)]
        assert len(self._commands) == 2, printed

    def call(self) -> bool:
        """Send one request, to the other gateway if the first does not answer within 5 s."""
        path = f"/{len(self.answered)}"
        self._commands.reverse()
        for command in tuple(self._commands):
            done = self._user.attempt(f"{command}{path} --fail -sS --max-time 5")
            if done.returncode == 0:
                if done.stdout.encode() != consortium_job.digest(path.encode()):
                    self._sites.count("wrong_results", f"{path} returned {done.stdout!r}")
                return True
        return False

    def call_during_faults(self) -> None:
        """Send requests at even times, so that slow failures do not count less than answers."""
        started_s = time.perf_counter()
        for due_s in range(0, int(self._sites.duration_s), POLL_S):
            if not self._sites.ended.wait(started_s + due_s - time.perf_counter()):
                self.answered.append(self.call())
