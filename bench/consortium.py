"""One trial of everything together: `python -m bench.consortium [--seed N] [-o json]`. Needs root.

Three sites of the test bed, one behind a proxy and one behind NAT, lend 16 simulated GPUs with the
names and sizes of real ones. Apart from the bed's own, these need the only settings. Four users of
two projects run trainings, a gang, batch inference, a sweep from a workspace and a service. For
20 minutes, owners take devices back, a disk fills, the federation is killed and one site is lost
for good. The exit code is 1 unless the first four figures are 0.

wrong_results: results that differ from an uninterrupted local run, have failed, or are not on their
user's laptop 30 minutes after the faults; ranks that run twice at once; wrong answers of the
service; and a service or workspace that does not work at the end. Users download nothing before the
site is lost, so its results must come from their copies.

admin_interventions: what is left for an administrator or operator, as none acts in the trial. These
are servers that have exited, checks of `intertie status` that newly fail and do not name the lost
site, and surviving sites that cannot run a new task on all their devices.

invoice_mismatches: differences in `bill reconcile`; projects without exactly one invoice that
passes `bill verify`; device lines that do not match the tariff; and tasks whose device time in a
region, without staging, differs from the life of their processes by over 3 s for each. The lost
site may bill up to 65 s less, because it sends usage once a minute.

failed_steps: submissions, faults and checks that the trial could not carry out.

user_actions: `task fence` and `task retry`, which users run when the CLI suggests them. In a
shortened trial, they also fence a task instead of waiting for its lease of 10 minutes.

goodput: the device time that the correct results need without faults, over the time for which the
jobs' processes held devices. It leaves out waiting, which training_slowdown includes.
"""

import argparse
import json
import logging
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

from bench import consortium_users as users
from bench.consortium_sites import DEVICES, PROJECTS, Consortium, inject_faults, log
from bench.harness import Figure, Report
from intertie.model.meters import DEVICE_METER
from tests.support.sites.host import Host
from tests.support.sites.network import open_bed, why_unavailable
from tests.support.waiting import eventually_sync

MUST_BE_ZERO = ("wrong_results", "admin_interventions", "invoice_mismatches", "failed_steps")
DEVICE_HOUR_EUR = 1.80
TOLERANCE_S = 3
"""The bill includes the start of a sandbox, which takes seconds on the bed's shared CPUs."""
UNSENT_S = 65
SETTLE_S = 60
"""`bill reconcile` skips the runs that have ended within this time."""


def failing_checks(sites: Consortium) -> dict[str, str]:
    """Return the failing checks of the federation and the surviving regions."""
    failing = {}
    for host in filter(sites.survives, (sites.federation, *sites.heads.values())):
        option = "" if host is sites.federation else "--pool"
        for check in host.json(f"intertie status {option}")["conditions"]:
            log.info("%s: %s", host.name, check)
            if not check.get("passed") and not sites.names_lost_site(check):
                failing[f"{host.name}: {check['name']} {check.get('subject', '')}"] = str(check)
    return failing


def check_operations(sites: Consortium, failed_before: set[str]) -> None:
    """Count what has not recovered by itself."""
    for host in filter(sites.survives, (sites.federation, *sites.heads.values(), *sites.nodes)):
        if not host.service.is_running():
            sites.count("admin_interventions", f"the server on {host.name} has exited")
            host.service.start()
    for region in sorted(DEVICES.keys() - {sites.lost}):
        with sites.step(f"a task on all devices of {region}", "admin_interventions"):
            sites.users["ann"].run(
                f"intertie submit --name probe --nodes 2 --gpus {DEVICES[region]} --cpu 0.2 "
                "--memory 64MiB --disk 64MiB --workdir '' --wait --timeout 2m -- true"
            )
    sites.ended.wait(SETTLE_S)
    for name, check in failing_checks(sites).items():
        if name not in failed_before:
            sites.count("admin_interventions", f"{name}: {check}")


def billed_seconds(sites: Consortium, user: Host) -> dict[tuple[str, str], float]:
    """Verify the invoice of a user's project. Return its device time by task ID and region."""
    (number,) = user.run("intertie bill invoice -o name").split()
    user.run(f"intertie bill invoice {number} -o json > invoice.json")
    user.run("intertie bill metering pull logs")
    user.run("intertie bill verify invoice.json --logs logs")
    billed = defaultdict[tuple[str, str], float](float)
    lines = json.loads(user.path("invoice.json").read_text())["invoice"]["lines"]
    for position, line in enumerate(lines, start=1):
        log.info("%s: %s", number, line)
        if (line["kind"], line["meter"]) != ("usage", DEVICE_METER):
            continue
        traced = user.run(f"intertie bill verify invoice.json --line {position} --logs logs")
        records = [json.loads(text) for text in traced.splitlines()]
        cost = sum(record["quantity"] for record in records) / 3_600_000 * DEVICE_HOUR_EUR
        if abs(float(line["cost"]) - cost) > 1e-6 or line["project"] != PROJECTS[user.name]:
            sites.count("invoice_mismatches", f"{number}: the records cost {cost}, but {line}")
        for record in records:
            is_staging = record["run"].endswith(".0")
            if not is_staging:
                billed[record["task"], line["region"]] += record["quantity"] / 1000
    return billed


def check_invoices(sites: Consortium, probes: set[str]) -> None:
    """Close the month, and compare the invoices with what really ran."""
    sites.federation.run("intertie bill close --early")
    differences = sites.federation.attempt("intertie bill reconcile -o json").stdout
    for row in json.loads(differences)["rows"]:
        sites.count("invoice_mismatches", str(row))
    billed: dict[tuple[str, str], float] = {}
    for name in ("ann", "chen"):
        with sites.step(f"the invoice of {PROJECTS[name]}", "invoice_mismatches"):
            billed |= billed_seconds(sites, sites.users[name])
    for task, region in sorted({*billed, *sites.processes}):
        lived = sites.processes.get((task, region), {})
        excess_s = billed.get((task, region), 0) - sum(lived.values())
        description = f"{task} ran {sum(lived.values()):.1f} s in {region}; bill {excess_s:+.1f} s"
        log.info(description)
        min_s = -(UNSENT_S if region == sites.lost else TOLERANCE_S)
        if task not in probes and not min_s <= excess_s / max(1, len(lived)) <= TOLERANCE_S:
            sites.count("invoice_mismatches", description)


def check_results(sites: Consortium, jobs: list[users.TrialJob]) -> float:
    """Count the wrong results, and return the device seconds that the others need."""
    (model,) = sites.internet.path("www/team/model").rglob("weights")
    useful_s = 0
    for job in jobs:
        for index in range(job.size):
            result = job.results.get(index, "unfinished")
            if result == job.expected(model, index):
                useful_s += job.steps * users.STEP_S * job.fields.get("gang", {}).get("nodes", 1)
            else:
                sites.count("wrong_results", f"{job}[{index}]: {result or 'failed':.80}")
    return useful_s


def save_tasks(sites: Consortium, logs: Path) -> dict[str, set[str]]:
    """Save all tasks with their runs. Return the IDs of tasks and members by display name."""
    ids = defaultdict[str, set[str]](set)
    for user in (sites.users["ann"], sites.users["chen"]):
        for task in user.json("intertie task list --all")["tasks"]:
            members = [task]
            if "members" in task:
                members = user.json(f"intertie task list {task['name']}").get("tasks", [])
            name = task["spec"]["name"]
            ids[name] |= {member["name"].rpartition("/")[2] for member in members}
            path = logs / f"{name}-{task['name'].rpartition('/')[2]}.json"
            path.write_text(json.dumps(members, indent=1))
    return ids


def run_trial(sites: Consortium, pool: ThreadPoolExecutor, options: Any) -> list[Figure]:
    """Run the work through the faults, and check everything. Return the figures of efficiency."""

    def attempt(action: Callable[..., object], *arguments: object) -> None:
        with sites.step(action.__name__):
            action(*arguments)

    failed_before = set(failing_checks(sites))
    pool.submit(attempt, sites.watch_processes)
    jobs = users.plan_jobs(sites)
    caller = users.ServiceCaller(sites)
    for user in sites.users.values():
        user.run("intertie task list")  # The bed cannot start a host's CLI from two threads.
    attempt(caller.deploy)
    started_s = time.perf_counter()
    wait([pool.submit(attempt, users.submit, job) for job in jobs])
    attending = [pool.submit(attempt, users.attend, sites, job) for job in jobs]
    pool.submit(attempt, caller.call_during_faults)
    log.warning("the faults start")
    inject_faults(sites, options.seed)
    log.warning("the faults have ended")
    wait(attending, options.finish_minutes * 60)

    ends_s = [job.ended_s or time.perf_counter() for job in jobs if job.size == 1]
    slowdown = (statistics.mean(ends_s) - started_s) / (jobs[0].steps * users.STEP_S)
    useful_s = check_results(sites, jobs)
    with sites.step("the service", "wrong_results"):
        eventually_sync(caller.call, every_s=5, what="an answer")
    with sites.step("the workspace", "wrong_results"):
        eventually_sync(lambda: users.check_workspace(sites), every_s=5)
        sites.users["bob"].run("intertie workspace stop desk")
    attempt(sites.users["dana"].run, "intertie service delete digest")
    for job in jobs:
        if not job.ended_s:
            log.warning(job.user.attempt(f"intertie task explain {job.name}").stdout)
            job.user.attempt(f"intertie task cancel {job.name}")
    attempt(check_operations, sites, failed_before)
    ids = defaultdict[str, set[str]](set)
    with sites.step("the list of tasks"):
        ids |= save_tasks(sites, options.logs)
    attempt(check_invoices, sites, ids["probe"])
    own = {task for job in jobs for task in ids[job.name]}
    held_s = sum(sum(lived.values()) for (task, _), lived in sites.processes.items() if task in own)
    requests = f"{len(caller.answered)} requests during the faults"
    return [
        Figure("goodput", useful_s / held_s if held_s else 0, "ratio", f"of {held_s:.0f} device s"),
        Figure(
            "training_slowdown", slowdown, "ratio", "time to the result, over the time of steps"
        ),
        Figure("service_availability", statistics.mean(caller.answered or [0]), "ratio", requests),
    ]


def main() -> None:
    """Run one trial. Progress and findings go to stderr."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, default=0, help="varies the faults' times and places")
    parser.add_argument(
        "--minutes", type=float, default=users.FULL_MINUTES, help="duration of faults and jobs"
    )
    parser.add_argument("--finish-minutes", type=float, default=30, help="time to finish after it")
    parser.add_argument("--logs", type=Path, help="default: a new temporary directory")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    if reason := why_unavailable():
        sys.exit(reason)
    options.logs = options.logs or Path(tempfile.mkdtemp(prefix="consortium-"))
    options.logs.mkdir(parents=True, exist_ok=True)
    progress = logging.StreamHandler()
    progress.setLevel(logging.WARNING)
    handlers = (progress, logging.FileHandler(options.logs / "trial.log", "w"))
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", handlers=handlers)
    log.warning("logs are kept in %s", options.logs)
    with open_bed() as bed, ThreadPoolExecutor(16) as pool:
        sites = Consortium(bed, options.minutes * 60)
        try:
            sites.deploy()
            figures = run_trial(sites, pool, options)
        finally:
            sites.ended.set()
            for host in bed.hosts:
                if host.processes:
                    (options.logs / f"{host.name}.log").write_text(host.service.output())
    out = Report("consortium", options.output == "json")
    conditions = f"seed {options.seed}, {options.minutes:g} min, {sites.lost} lost"
    for metric in (*MUST_BE_ZERO, "user_actions"):
        out.add(Figure(metric, len(sites.findings[metric]), "count", conditions))
    for figure in figures:
        out.add(figure)
    sys.exit(any(sites.findings[metric] for metric in MUST_BE_ZERO))


if __name__ == "__main__":
    main()
