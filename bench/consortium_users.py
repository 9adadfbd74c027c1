"""What the four users of `bench.consortium` submit, and how they look after it."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from bench import consortium_job
from bench.consortium_remedies import follow_advice, give_up_lost_site
from bench.consortium_setup import ML_PYTHON
from bench.consortium_sites import ANNEX, LAB_TO_LOSE, OUTAGE_S, Consortium, log, operator
from tests.differential.same_result import scenarios
from tests.differential.same_result.local import run_locally
from tests.differential.same_result.results import parse_steps, read_files
from tests.support.native import compile_library
from tests.support.sites.host import Host
from tests.support.waiting import eventually_sync

LARGE_SAVE_BYTES = 10 << 20
STOCK_STEPS = 16
STOCK_PROGRAMS = {"trainer": scenarios.TRAINER, "duckdb": scenarios.DUCKDB}
PAUSE_SOURCE = Path(scenarios.__file__).with_name("pause.c")
PAUSE_LIBRARY = Path("pace/pause.so")
"""In the work directory. It makes each step of a stock program take time."""
STEP_S = 1
POLL_S = 10
BEFORE_FAULTS_S = OUTAGE_S + 180
"""About how long the trainings run before the faults start."""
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
    task: str = ""
    submitted_s: float = 0
    ended_s: float = 0
    is_large: bool = False
    status: str = ""

    def __str__(self) -> str:
        return f"{self.user.name}-{self.name}"

    @property
    def size(self) -> int:
        """The number of results."""
        return int(self.fields.get("array", 1))

    def spec(self) -> dict[str, Any]:
        """Return the task file. The job needs a model and a package from the internet."""
        arguments = f"{self.mode} data/model/weights {self} {self.steps} {STEP_S}".split()
        # A run's snapshots may total only six times its disk in a short time.
        disk = "256MiB" if self.is_large else SMALL["disk"]
        return {
            "name": self.name,
            "kind": "training" if self.mode == "train" else "batch_inference",
            "run": {
                "command": ["python", "job.py", *arguments],
                "workdir": ".",
                "python": ["alpha"],
                "env": {"WEIGHTS_BYTES": str(LARGE_SAVE_BYTES)} if self.is_large else {},
            },
            "data": [{"name": "model", "uri": "hf://team/model"}],
            "resources": {**SMALL, "accelerators": 1, "disk": disk},
            **self.fields,
        }

    def expected(self, model: Path, index: int, /) -> str:
        """Return the result of an uninterrupted run on this machine."""
        with tempfile.TemporaryDirectory() as directory:
            env = dict.fromkeys(("INTERTIE_OUTPUT_DIR", "INTERTIE_CHECKPOINT_DIR"), directory)
            env["INTERTIE_ARRAY_INDEX"] = str(index)
            command = (sys.executable, "-I", PROGRAM, self.mode, model, self, self.steps, 0)
            subprocess.run(list(map(str, command)), env=env, check=True, capture_output=True)
            return Path(directory, "result").read_text()

    def write_files(self) -> str:
        """Write the job's directory on the laptop, and return the path of its task file."""
        return _write_project(self.user, self.spec())

    def read_result(self, outputs: Path) -> str:
        """Return the result in a directory of downloaded outputs."""
        return (outputs / "result").read_text()


@dataclass
class StockJob(TrialJob):
    """An unchanged program of `tests.differential.same_result`. It lasts as long as `steps`."""

    at_home: str = ""
    was_evicted: bool = False

    def spec(self) -> dict[str, Any]:
        """Return the task file. The nodes have the libraries."""
        variables = map("=".join, scenarios.PauseControl(PAUSE_LIBRARY).environment().items())
        return {
            "name": self.name,
            "run": {"command": ["env", *variables, str(ML_PYTHON), "job.py"], "workdir": "."},
            "resources": {**SMALL, "accelerators": 1, "memory": "1GiB"},
            **self.fields,
        }

    def expected(self, _model: Path, _index: int, /) -> str:
        """Return the outputs of `run_at_home`."""
        return self.at_home

    def write_files(self) -> str:
        """Write the program, and the library that slows it down."""
        path = super().write_files()
        shutil.copy(STOCK_PROGRAMS[self.name].script, self.user.path(f"{self.name}/job.py"))
        step_ms = 1000 * self.steps * STEP_S // STOCK_STEPS
        self.user.write(f"{self.name}/{PAUSE_LIBRARY.with_suffix('.txt')}", str(step_ms))
        compile_library(PAUSE_SOURCE, self.user.path(self.name) / PAUSE_LIBRARY)
        return path

    def read_result(self, outputs: Path) -> str:
        """Return all outputs as JSON, or an error text if the last run started from step 0."""
        steps = self._steps_of_last_run()
        if not steps or 0 in steps:
            return "its last run did not resume"
        files = read_files(outputs).items()
        # The local run has no such directory, and a program may keep any state there.
        return json.dumps({k: v for k, v in files if not k.startswith("_checkpoint/")})

    def evict_once(self, sites: Consortium, task: dict[str, Any]) -> None:
        """Have the operator evict the job after a save, because the faults may miss it."""
        if self.was_evicted or task["state"] != "TASK_STATE_RUNNING":
            return
        if max(self._steps_of_last_run(), default=0) >= 3:
            log.warning("fault: evict %s (%s)", self, task["region"])
            evict = f"{operator(task['region'])} pool run evict {self.task} --reason 'a trial'"
            sites.run_as_owner(sites.heads[task["region"]], evict)
            self.was_evicted = True

    def _steps_of_last_run(self) -> list[int]:
        run = self.user.json(f"intertie task show {self.name}")["runs"][-1]["n"]
        printed = self.user.run(f"intertie task logs {self.name} --run {run} 2>&1")
        return parse_steps(printed.rpartition("was restarted in its region")[2].encode())


def run_at_home() -> dict[str, str]:
    """Run the stock programs on this machine without a stop. Return their outputs by name."""
    outputs = {}
    with tempfile.TemporaryDirectory() as directory:
        library = compile_library(PAUSE_SOURCE, Path(directory, "pause.so"))
        for name, program in STOCK_PROGRAMS.items():
            scenario = scenarios.StopScenario(replace(program, python=str(ML_PYTHON)), ())
            result = run_locally(scenario, library, Path(directory, name))
            assert result.outputs, f"{name} fails on this machine"
            outputs[name] = json.dumps(result.outputs)
    return outputs


def plan_jobs(sites: Consortium, at_home: dict[str, str]) -> list[TrialJob]:
    """Return jobs that last until about the end of the faults, with a training at each site."""
    ann, bob, chen, dana = sites.users.values()
    steps = round(0.9 * sites.duration_s / STEP_S)

    def training(user: Host, name: str, **fields: object) -> TrialJob:
        each_save = {"checkpoint": {"interval": "5s"}}
        all_steps = steps + BEFORE_FAULTS_S // STEP_S
        return TrialJob(user, name, "train", all_steps, {**each_save, **fields}, is_large=True)

    refused = {"checkpoint": {"interval": "30s"}, "placement": {"prefer": [ANNEX]}}
    from_volume = {"data": [{"name": "model", "uri": "volume:models"}]}
    # As if the site were lost between the end of a task and the copy of its outputs.
    uncopied = {"checkpoint": {"copies": 1}, "placement": {"prefer": [LAB_TO_LOSE]}}
    return [
        training(ann, "train"),
        training(chen, "train", placement={"prefer": ["clinic"]}),
        training(dana, "train"),
        training(ann, "gang", gang={"nodes": 2}, placement={"prefer": ["metro"]}),
        TrialJob(bob, "overflow", "train", 180, {"array": 4}),
        TrialJob(bob, "uncopied", "train", 1, uncopied),
        TrialJob(chen, "batch", "infer", steps // 3, {**refused, "array": 6, "max_parallel": 2}),
        TrialJob(bob, "sweep", "train", steps // 4, {"array": 8, "max_parallel": 2}),
        TrialJob(dana, "reader", "infer", 10, from_volume),
        StockJob(chen, "trainer", "stock", 2 * steps // 3, refused, at_home=at_home["trainer"]),
        StockJob(dana, "duckdb", "stock", 2 * steps // 3, refused, at_home=at_home["duckdb"]),
    ]


def _write_project(user: Host, *specs: dict[str, Any]) -> str:
    directory = specs[0]["name"]
    user.write(f"{directory}/job.py", PROGRAM.read_text())
    user.write(f"{directory}/task.yaml", yaml.safe_dump_all(specs))
    return f"{directory}/task.yaml"


def submit(job: TrialJob) -> None:
    """Submit a job from a laptop, or the sweep from a workspace behind the proxy."""
    job.submitted_s = time.perf_counter()
    if job.name != "sweep":
        name = job.user.run(f"intertie submit {job.write_files()} -o name")
        job.task = name.strip().rpartition("/")[2]
        return
    path = _write_project(job.user, job.spec(), EVALUATE)
    job.user.run(f"""
        intertie workspace create desk --allow-submit --disk 256MiB
        intertie task cp sweep desk:sweep
        intertie task exec desk -- intertie submit {path}
        intertie task checkpoint desk --save""")


def check_workspace(sites: Consortium) -> bool:
    """Assert that the workspace still has its files, and can see what it has submitted."""
    bob = sites.users["bob"]
    follow_advice(sites, bob, bob.json("intertie task show desk"))
    assert bob.run("intertie task exec desk -- cat sweep/job.py") == PROGRAM.read_text()
    return "evaluate" in bob.run("intertie task exec desk -- intertie task list")


def _download(sites: Consortium, job: TrialJob, task: dict[str, Any]) -> str | None:
    if task["state"] != "TASK_STATE_SUCCEEDED":
        stderr = job.user.attempt(f"intertie task logs {task['name']} --tail 20").stderr
        log.warning("%s has failed: %s\n%s", job, task.get("message"), stderr)
        return None
    name = task["name"]
    done = job.user.attempt(f"intertie task outputs {name} --download {name} --force")
    if done.returncode != 0:
        task_file = f"{job.name}/task.yaml" if job.size == 1 else ""
        give_up_lost_site(sites, job.user, done.stderr, task_file)
        raise AssertionError(f"the download has failed: {done.stderr}")
    return job.read_result(job.user.path(task["name"]))


def _describe(task: dict[str, Any]) -> str:
    state = task["state"].removeprefix("TASK_STATE_")
    detail = task.get("wait", {}).get("detail") or task.get("message", "")
    return f"{state} {task.get('region', '')} {detail:.200}".strip()


def _poll(sites: Consortium, job: TrialJob) -> None:
    user = job.user
    if job.size == 1:
        tasks = [user.json(f"intertie task show {job.name}")]
    else:
        tasks = user.json(f"intertie task list {job.name}")["tasks"]
    job.status = "; ".join(dict.fromkeys(map(_describe, tasks)))
    for task in tasks:
        follow_advice(sites, user, task)
    if isinstance(job, StockJob):
        job.evict_once(sites, tasks[0])
    if not sites.lost:
        return
    if job.name == "sweep":
        follow_advice(sites, user, user.json("intertie task show desk"))
        last = user.json("intertie task show evaluate")
        follow_advice(sites, user, last)
        if "end_time" in last:
            rows = (_download(sites, job, last) or "").splitlines(keepends=True)
            job.results = dict.fromkeys(range(job.size)) | dict(enumerate(rows))
        return
    # Newest first, so that a lost output does not hold up the later ones.
    for task in sorted(tasks, key=lambda each: each.get("end_time", ""), reverse=True):
        if "end_time" in task and task.get("index", 0) not in job.results:
            job.results[task.get("index", 0)] = _download(sites, job, task)


def attend(sites: Consortium, job: TrialJob) -> None:
    """Look at a job regularly, and download its results once a site has been lost."""
    while len(job.results) < job.size and not sites.ended.wait(POLL_S):
        try:
            _poll(sites, job)
        except AssertionError as error:
            job.status = f"{error!s:.400}"
            log.info("%s will try again: %s", job, error)
    job.ended_s = time.perf_counter()
    log.warning("%s has %d of %d results", job, len(job.results), job.size)


def members_of(user: Host, task: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the members of an array or a service, or else the task itself."""
    if "members" not in task:
        return [task]
    return list(user.json(f"intertie task list {task['name']}").get("tasks", []))


def delete_everything(sites: Consortium) -> None:
    """Have all users delete their work."""

    def delete_tasks(user: Host) -> bool:
        listed = user.json("intertie task list --all").get("tasks", [])
        own = [task for task in listed if task["user"] == user.name]
        for task in own:
            for member in members_of(user, task):
                # A replica at the lost site cannot confirm that it has stopped.
                if "end_time" not in member and member.get("region") == sites.lost:
                    follow_advice(sites, user, user.json(f"intertie task show {member['name']}"))
        if own:
            user.run(f"intertie task delete {' '.join(task['name'] for task in own)}")
        return not own

    with sites.step("the deletion of the workspace"):
        sites.users["bob"].run("intertie workspace delete desk --yes")
    for user in sites.users.values():
        with sites.step(f"the deletion of the tasks of {user.name}"):
            eventually_sync(partial(delete_tasks, user), every_s=2)


class ServiceCaller:
    """Deploys the service, and calls it with the command that `service deploy` prints."""

    def __init__(self, sites: Consortium) -> None:
        self._sites = sites
        self._user = sites.users["dana"]
        self._command = ""
        self.answered: list[bool] = []

    def deploy(self) -> None:
        """Wait until the service is ready."""
        printed = self._user.run(f"intertie service deploy {_write_project(self._user, SERVICE)}")
        (export,) = re.findall(r"export INTERTIE_API_KEY=\S+", printed)
        (curl,) = re.findall(r"(curl .*)/\n", printed)
        self._command = f"{export}; {curl}"

    def call(self) -> bool:
        """Send one request, and return whether the gateway has answered within 5 s."""
        path = f"/{len(self.answered)}"
        done = self._user.attempt(f"{self._command}{path} --fail -sS --max-time 5")
        if done.returncode == 0 and done.stdout.encode() != consortium_job.digest(path.encode()):
            self._sites.count("wrong_results", f"{path} returned {done.stdout!r}")
        return done.returncode == 0

    def call_during_faults(self) -> None:
        """Send requests at even times, so that slow failures do not count less than answers."""
        started_s = time.perf_counter()
        for due_s in range(0, int(self._sites.duration_s), POLL_S):
            if not self._sites.ended.wait(started_s + due_s - time.perf_counter()):
                self.answered.append(self.call())
