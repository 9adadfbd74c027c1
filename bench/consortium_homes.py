"""Before the faults of `bench.consortium`, labs share machines and two federations have an outage.

Each step asserts that its situation has really occurred. No other fault stops a run meanwhile.
"""

import time

from bench import consortium_users as users
from bench import consortium_visitor as visitor
from bench.consortium_faults import kill_federation
from bench.consortium_sites import (
    FEDERATION_UNIT,
    HOMES,
    LEASE_S,
    OUTAGE_S,
    PROJECTS,
    START_TIMEOUT_S,
    TINY,
    Consortium,
    SeenProgram,
    log,
)
from bench.consortium_storage import saved_step
from bench.consortium_users import TrialJob
from intertie.model.arrays import array_id_of
from tests.support.waiting import eventually_sync


def _home_of(job: TrialJob) -> str:
    return HOMES[PROJECTS[job.user.name]]


def _ranks(sites: Consortium, job: TrialJob) -> list[SeenProgram]:
    return [program for program in sites.running if program.task == job.task]


def _wait_for_save(sites: Consortium, job: TrialJob) -> SeenProgram:
    """Wait until a training runs and has a save. Return its first rank."""
    return eventually_sync(
        lambda: [each for each in _ranks(sites, job) if each.rank == "0" and saved_step(each)],
        START_TIMEOUT_S,
        every_s=1,
        what=f"a save of {job}",
    )[0]


def take_machines_back(sites: Consortium, gang: TrialJob) -> None:
    """Let the gang borrow Chen's home, and let Chen ask for all its devices."""
    chen = sites.users["chen"]
    home = HOMES[PROJECTS[chen.name]]
    users.submit(gang)
    _wait_for_save(sites, gang)
    chen.run(f"intertie submit --name probe --nodes 2 --gpus 2 {TINY} -- true")
    (run,) = chen.json("intertie task show probe")["runs"]
    assert run["region"] == home, f"Chen did not get the machines of {home}: {run}"
    _wait_for_save(sites, gang)
    stopped, *_, resumed = gang.user.json(f"intertie task show {gang.name}")["runs"]
    end = (stopped["region"], stopped["outcome"], stopped["cause"])
    assert end == (home, "OUTCOME_PREEMPTED", "PARTY_OWNER"), f"the guest's run: {stopped}"
    assert resumed.get("resumed_step"), f"the gang did not resume: {resumed}"


def borrow_machines(sites: Consortium, trainings: list[TrialJob], array: TrialJob) -> None:
    """Start the trainings, and an array without a placement that does not fit into its home."""
    for job in trainings:
        if not job.task:
            users.submit(job)
    users.submit(array)

    def runs_at_home_and_elsewhere() -> bool:
        started = list(sites.processes)
        regions = {region for task, region in started if array_id_of(task) == array.task}
        return regions > {_home_of(array)}

    eventually_sync(runs_at_home_and_elsewhere, START_TIMEOUT_S, 1, what=f"the spread of {array}")


def outlast_federations(sites: Consortium, trainings: list[TrialJob]) -> None:
    """Kill the users' federations for longer than a lease.

    Runs at home go on, and guests are fenced. The third lab still borrows as if nothing happened.
    """
    at_home = set()
    guests = []
    for job in trainings:
        program = _wait_for_save(sites, job)
        if program.node.site.name == _home_of(job):
            at_home.add(program)
        else:
            guests.append(job)
    homes = {program.node.site.name for program in at_home}
    assert homes == set(HOMES.values()), f"only {homes} have a run at home"
    assert guests, "no training is a guest"
    visiting = eventually_sync(lambda: visitor.find_processes(sites), every_s=1, what="the visitor")

    log.warning("fault: a long outage, with the guests %s", ", ".join(map(str, guests)))
    heads = [sites.heads[lab] for lab in HOMES.values()]
    for head in heads:
        kill_federation(sites, head)
    killed_s = time.perf_counter()
    try:
        sites.ended.wait(LEASE_S / 3)
        early = [str(job) for job in guests if not _ranks(sites, job)]
        assert not early, f"{early} stopped long before the end of the lease"
        visitor.borrow_once(sites)
        sites.ended.wait(killed_s + LEASE_S - time.perf_counter())
        unfenced = [str(job) for job in guests if _ranks(sites, job)]
        assert not unfenced, f"{unfenced} still run after the end of the lease"
        steps = {program: saved_step(program) for program in at_home}
        sites.ended.wait(OUTAGE_S - LEASE_S)
        stalled = [program for program in at_home if saved_step(program) <= steps[program]]
        assert not stalled, f"runs at home made no progress without a lease: {stalled}"
        assert visitor.find_processes(sites) == visiting, "the outage has stopped the visitor"
    finally:
        for head in heads:
            sites.start_server(head, FEDERATION_UNIT)
    for job in guests:
        _wait_for_save(sites, job)
    stopped = at_home - set(sites.running)
    assert not stopped, f"runs at home were stopped: {stopped}"
