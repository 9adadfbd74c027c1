"""One trial of everything together: `python -m bench.consortium [--seed N] [-o json]`. Needs root.

It installs the software that it needs, and builds the bundle unless INTERTIE_TEST_BUNDLES names a
directory with one. Three independent labs of the test bed, one behind a proxy and one behind NAT,
install from it and lend 16 simulated GPUs to each other. Each has its own federation, and a billing
system that follows its charge feed. The four users of two labs run trainings, a gang with a shared
directory, the stock Trainer, DuckDB, batch inference, a sweep from a workspace and a service.

First, they borrow machines and take them back. Both their federations are off for longer than the
regions' lease, while the third lab goes on borrowing. Then, for 10 minutes, owners take devices
back, uploads are slow, a disk fills, a volume hangs, and each of the two federations is killed
again, and so is its billing system. The third lab is lost for good, with the only copy of a result.
A second region of one lab refuses all runs, and leaves with the only copy of restricted data.
At the end, an owner needs the node of a guest that cannot save, and a lab is restored.

Disks, links, snapshot intervals and the regions' lease are scaled down. Tasks have a normal CPU
and I/O weight, because all hosts share the same CPUs. The exit code is 1 unless
the first five figures are 0.

wrong_results: results that differ from an uninterrupted local run, have failed, or are not on their
user's laptop 20 minutes after the faults; ranks that run twice at once; wrong answers of the
service; a service or workspace that does not work at the end; and restricted data that is lost or
at a forbidden site. Users download nothing before the site is lost, so its results must come from
their copies, or from a printed command.

admin_interventions: what is left for an administrator or operator, who only cause the faults and
confirm the restore. These are servers that have exited, checks of `intertie status` that newly fail
and do not name the lost site, and surviving labs that cannot run a new task of either project on
all their devices.

invoice_mismatches: differences in `bill reconcile`; projects without exactly one invoice that
passes `bill verify`; device lines that do not match the tariff; and tasks whose device time in a
region, without staging, differs from the life of their processes by over 3 s for each. The lost
site may bill 65 s less, and for runs that it still had, nothing since the last 20-minute record.
It also counts a settlement that differs from the invoice; device-hours on which lender, borrower
and invoice disagree; a reader of a feed that has exited; and a feed that has a duplicate or a gap,
fails `bill verify`, or does not add up to each invoice.

failed_steps: submissions, faults and checks that the trial could not carry out. It also counts a
trial that was too easy: written_disks or stored_disks below 5, or saves_during_upload below 2.
The first two are sums over all regions, divided by the disk of one. A step also fails unless an
array borrows, a home stops a guest gang that then resumes, the outage stops all guest trainings and
none at home, the third lab's guest outlasts the outage but not its own lab, the lost site has a
running job, all trainings outlast that site, and the result without a copy is really lost.

leaked_bytes: what is left two minutes after the users have deleted all tasks, and an operator has
removed the lost partner. These are the files in the blob roots, except for cached inputs, and the
nodes' run directories, chunks and saves.

user_commands: the commands that users copy from an error or from `task show`, such as `task fence`
and `submit`. They fill in only their task file, and run them for a held task or the lost site.

goodput: the device time that the correct results need without faults, over the time for which the
jobs' processes held devices. It leaves out waiting, which training_slowdown includes.
"""

import argparse
import json
import logging
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import redirect_stdout, suppress
from itertools import product
from pathlib import Path
from typing import Any

from bench import consortium_departure as departure
from bench import consortium_faults as faults
from bench import consortium_feed as feed
from bench import consortium_homes as homes
from bench import consortium_owners as owners
from bench import consortium_setup as setup
from bench import consortium_users as users
from bench import consortium_visitor as visitor
from bench.consortium_invoices import check_invoices
from bench.consortium_sites import (
    DISK_BYTES,
    HOMES,
    LABS,
    TINY,
    Consortium,
    log,
    operator,
)
from bench.consortium_storage import MIN_DISKS, MIN_SAVES_DURING_UPLOAD, StorageWatch, find_leaks
from bench.harness import Figure, Report, require
from tests.support.guest.bundle import built_bundle
from tests.support.sites.network import open_bed
from tests.support.waiting import WaitTimeoutError, eventually_sync

MUST_BE_ZERO = ("wrong_results", "admin_interventions", "invoice_mismatches", "failed_steps")
DELETE_S = 120
SETTLE_S = 60
"""`bill reconcile` skips the runs that have ended within this time."""


def failing_checks(sites: Consortium) -> dict[str, str]:
    """Return the failing checks of the surviving federations and regions."""
    reports = {
        f"the federation of {lab}": json.loads(sites.admin(lab, "status -o json"))
        for lab in HOMES.values()
    }
    for region, head in sites.heads.items():
        if sites.survives(head):
            reports[region] = head.json(f"{operator(region)} status --pool")
    failing = {}
    for name, report in reports.items():
        for check in report["conditions"]:
            log.info("%s: %s", name, check)
            if not check.get("passed") and not sites.names_lost_site(check):
                failing[f"{name}: {check['name']} {check.get('subject', '')}"] = str(check)
    return failing


def check_operations(sites: Consortium, failed_before: set[str]) -> None:
    """Count what has not recovered by itself."""
    for region, name in product(HOMES.values(), ("ann", "chen")):
        with sites.step(f"a task of {name} on all devices of {region}", "admin_interventions"):
            devices = f"--nodes 2 --gpus {LABS[region]} --set placement.only=[{region}]"
            sites.users[name].run(f"intertie submit --name probe {devices} {TINY} -- true")
    sites.ended.wait(SETTLE_S)
    for name, check in failing_checks(sites).items():
        if name not in failed_before:
            sites.count("admin_interventions", f"{name}: {check}")


def check_owners(sites: Consortium, failed_before: set[str]) -> None:
    """Run the steps that follow the invoices, because a restore of a lab loses its newest usage."""
    sites.attempt(owners.evict_guest_that_cannot_save, sites)
    sites.attempt(owners.restore_lab, sites)

    def new_failures() -> dict[str, str]:
        failing = failing_checks(sites)
        return {name: failing[name] for name in failing.keys() - failed_before}

    with sites.step("the status after the restore"):
        with suppress(WaitTimeoutError):
            eventually_sync(lambda: not new_failures(), SETTLE_S, 5)
        for name, check in new_failures().items():
            sites.count("admin_interventions", f"{name}: {check}")


def check_results(sites: Consortium, jobs: list[users.TrialJob]) -> float:
    """Count the wrong results, and return the device seconds that the others need."""
    useful_s = 0
    for job in jobs:
        for index in range(job.size):
            result = job.results.get(index, "unfinished")
            expected = job.expected(sites.model(), index)
            if result == expected:
                useful_s += job.steps * users.STEP_S * job.fields.get("gang", {}).get("nodes", 1)
            else:
                log.info("%s[%d] has %r instead of %r", job, index, result, expected)
                sites.count("wrong_results", f"{job}[{index}]: {result or 'failed':.80}")
    return useful_s


def save_tasks(sites: Consortium, logs: Path) -> dict[str, set[str]]:
    """Save all tasks with their runs. Return the IDs of tasks and members by display name."""
    ids = defaultdict[str, set[str]](set)
    for user in (sites.users["ann"], sites.users["chen"]):
        for task in user.json("intertie task list --all").get("tasks", []):
            members = users.members_of(user, task)
            name = task["spec"]["name"]
            ids[name] |= {member["name"].rpartition("/")[2] for member in members}
            path = logs / f"{name}-{task['name'].rpartition('/')[2]}.json"
            path.write_text(json.dumps(members, indent=1))
    return ids


def check_proportions(sites: Consortium, storage: StorageWatch) -> list[Figure]:
    """Return the figures that show how hard the trial was, and count those that are too low."""
    figures = []
    for metric, value, unit, minimum in (
        ("written_disks", storage.written_bytes / DISK_BYTES, "x", MIN_DISKS),
        ("stored_disks", storage.stored_bytes / DISK_BYTES, "x", MIN_DISKS),
        ("saves_during_upload", storage.saves_during_upload, "count", MIN_SAVES_DURING_UPLOAD),
    ):
        figures.append(Figure(metric, value, unit, f"at least {minimum}"))
        if value < minimum:
            sites.count("failed_steps", f"{metric} is {value:.1f}, which is below {minimum}")
    return figures


def check_leaks(sites: Consortium) -> Figure:
    """Delete all tasks and the data of the lost lab, and measure what stays."""
    sites.attempt(visitor.remove_lost_partner, sites)
    sites.attempt(users.delete_everything, sites)
    with suppress(WaitTimeoutError):
        eventually_sync(lambda: not find_leaks(sites), DELETE_S, 5)
    leaks = find_leaks(sites)
    for where, size in leaks.items():
        sites.count("leaked_bytes", f"{size} in {where}")
    return Figure("leaked_bytes", sum(leaks.values()), "B")


def show_progress(sites: Consortium, storage: StorageWatch, jobs: list[users.TrialJob]) -> None:
    """Print the state of the unfinished jobs once a minute."""
    while not sites.ended.wait(60):
        log.warning(
            "%.1f disks written, %.1f stored, %d saves during one upload%s",
            storage.written_bytes / DISK_BYTES,
            storage.stored_bytes / DISK_BYTES,
            storage.saves_during_upload,
            "".join(f"\n    {job}: {job.status}" for job in jobs if not job.ended_s),
        )


def has_failed(sites: Consortium) -> bool:
    """Return whether a figure that must be 0 is not."""
    return any(sites.findings[metric] for metric in (*MUST_BE_ZERO, "leaked_bytes"))


def stop_if_failed(sites: Consortium, options: Any) -> None:
    """Exit before the next long phase if the trial can no longer pass."""
    if has_failed(sites) and not options.keep_going:
        sites.attempt(save_tasks, sites, options.logs)
        sys.exit(f"the trial has failed early; see {options.logs}, or use --keep-going")


def run_homes(
    sites: Consortium,
    pool: ThreadPoolExecutor,
    jobs: list[users.TrialJob],
    caller: users.ServiceCaller,
    options: Any,
) -> None:
    """Start the lasting faults, the service and the trainings, and run the long outage."""
    named = {job.name: job for job in jobs}
    trainings = [job for job in jobs if job.is_large]
    sites.attempt(users.submit, named["uncopied"])
    wait(
        [
            pool.submit(sites.attempt, faults.hang_volume, sites),
            pool.submit(sites.attempt, faults.refuse_everything, sites),
            pool.submit(sites.attempt, homes.take_machines_back, sites, named["gang"]),
        ]
    )
    stop_if_failed(sites, options)
    sites.attempt(visitor.start_visitor, sites)
    sites.attempt(caller.deploy)
    sites.attempt(homes.borrow_machines, sites, trainings, named["overflow"])
    stop_if_failed(sites, options)
    sites.attempt(homes.outlast_federations, sites, trainings)


def wait_for_results(
    sites: Consortium, attending: list[Future[None]], jobs: list[users.TrialJob], options: Any
) -> None:
    """Wait until the users have all results, or their time is over. Check what the loss has hit."""
    deadline_s = time.perf_counter() + options.finish_minutes * 60
    while wait(attending, 1).not_done and time.perf_counter() < deadline_s:
        stop_if_failed(sites, options)
    active = {task for (task, _), at_s in list(sites.last_seen_s.items()) if at_s > sites.lost_at_s}
    for job in jobs:
        if job.is_large and job.task not in active:
            sites.count("failed_steps", f"{job} did not run after the site was lost")
    (uncopied,) = (job for job in jobs if job.name == "uncopied")
    if not any(f"--from {uncopied.name}" in each for each in sites.findings["user_commands"]):
        sites.count("failed_steps", f"{uncopied} was not lost and repeated")


def run_faults(
    sites: Consortium,
    pool: ThreadPoolExecutor,
    jobs: list[users.TrialJob],
    caller: users.ServiceCaller,
    options: Any,
) -> list[Figure]:
    """Submit the other jobs, run the faults and get the results. Return `check_proportions`."""
    storage = StorageWatch(sites)
    pool.submit(sites.attempt, storage.watch_storage)
    wait([pool.submit(sites.attempt, users.submit, job) for job in jobs if not job.task])
    stop_if_failed(sites, options)
    attending = [pool.submit(sites.attempt, users.attend, sites, job) for job in jobs]
    pool.submit(sites.attempt, show_progress, sites, storage, jobs)
    pool.submit(sites.attempt, caller.call_during_faults)
    pool.submit(sites.attempt, faults.slow_uploads, sites, storage)
    log.warning("the faults start")
    faults.inject_faults(sites, options.seed)
    log.warning("the faults have ended")
    leaving = pool.submit(sites.attempt, departure.leave_federation, sites)
    wait_for_results(sites, attending, jobs, options)
    leaving.result()
    return check_proportions(sites, storage)


def run_trial(
    sites: Consortium, pool: ThreadPoolExecutor, jobs: list[users.TrialJob], options: Any
) -> list[Figure]:
    """Run the work through the faults, and check everything. Return the measured figures."""
    attempt = sites.attempt
    failed_before = set(failing_checks(sites))
    log.warning("checks that fail before the faults: %s", sorted(failed_before))
    pool.submit(attempt, sites.watch_processes)
    caller = users.ServiceCaller(sites)
    run_homes(sites, pool, jobs, caller, options)
    figures = run_faults(sites, pool, jobs, caller, options)

    now_s = time.perf_counter()
    durations_s = [(job.ended_s or now_s) - job.submitted_s for job in jobs if job.is_large]
    slowdown = statistics.mean(durations_s) / (jobs[0].steps * users.STEP_S)
    useful_s = check_results(sites, jobs)
    with sites.step("the restricted work", "wrong_results"):
        departure.check_restricted_work(sites)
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
    with sites.step("the search for leaks"):
        figures.insert(0, check_leaks(sites))
    check_owners(sites, failed_before)
    for host, unit in list(sites.servers):
        if sites.survives(host):
            sites.release_server(host, unit)
    own = {task for job in jobs for task in ids[job.name]}
    held_s = sum(sum(lived.values()) for (task, _), lived in sites.processes.items() if task in own)
    requests = f"{len(caller.answered)} requests during the faults"
    return [
        *figures,
        Figure("user_commands", len(sites.findings["user_commands"]), "count"),
        Figure("goodput", useful_s / held_s if held_s else 0, "ratio", f"of {held_s:.0f} device s"),
        Figure(
            "training_slowdown", slowdown, "ratio", "time to the result, over the time of steps"
        ),
        Figure("service_availability", statistics.mean(caller.answered or [0]), "ratio", requests),
    ]


def save_logs(sites: Consortium, logs: Path) -> None:
    """Save the output of each host's units and background commands."""
    for host in sites.bed.hosts:
        if files := sorted(host.directory.glob("*.log")):
            (logs / f"{host.name}.log").write_bytes(b"".join(map(Path.read_bytes, files)))


def main() -> None:
    """Run one trial. Progress and findings go to stderr."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, default=0, help="varies the faults' times and places")
    parser.add_argument("--minutes", type=float, default=10, help="duration of faults and jobs")
    parser.add_argument("--finish-minutes", type=float, default=20, help="time to finish after it")
    parser.add_argument("--keep-going", action="store_true", help="also after an early failure")
    parser.add_argument("--logs", type=Path, help="default: a new temporary directory")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require("root", *(() if os.environ.get("INTERTIE_TEST_BUNDLES") else ("micromamba",)))
    options.logs = options.logs or Path(tempfile.mkdtemp(prefix="consortium-"))
    options.logs.mkdir(parents=True, exist_ok=True)
    progress = logging.StreamHandler()
    progress.setLevel(logging.WARNING)
    handlers = (progress, logging.FileHandler(options.logs / "trial.log", "w"))
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", handlers=handlers)
    log.warning("logs are kept in %s", options.logs)
    with redirect_stdout(sys.stderr):
        setup.install_software()
        log.warning("running the stock programs at home, and getting the bundle")
        at_home = users.run_at_home()
        archive = built_bundle("x86_64")
    with open_bed() as bed, ThreadPoolExecutor(24) as pool:
        sites = Consortium(bed, options.minutes * 60)
        log.warning("until the end, the hosts' logs are in %s", bed.directory)
        try:
            setup.start_labs(sites, archive)
            feed.start_readers(sites)
            sites.attempt(departure.run_restricted_work, sites)
            stop_if_failed(sites, options)
            setup.share_machines(sites)
            figures = run_trial(sites, pool, users.plan_jobs(sites, at_home), options)
        finally:
            sites.ended.set()
            save_logs(sites, options.logs)
        pool.shutdown()  # Its threads can still count a finding.
        out = Report("consortium", options.output == "json")
        conditions = f"seed {options.seed}, {options.minutes:g} min, {sites.lost} lost"
        for metric in MUST_BE_ZERO:
            out.add(Figure(metric, len(sites.findings[metric]), "count", conditions))
        for figure in figures:
            out.add(figure)
        log.warning("removing the hosts, which can take minutes")
    sys.exit(has_failed(sites))


if __name__ == "__main__":
    main()
