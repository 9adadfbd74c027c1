"""Two working labs of 0.6.1 skip to this version, as docs/operate/upgrade.md says.

`lab` has the federation, and the nodes `head` and `w1`. `east` has one host, which the old version
makes a region of that federation. Ann keeps the old client on her laptop. Only the devices are
simulated. Each test needs those before it.
"""

import json
import re
import shutil
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest

from tests.sites import test_lab
from tests.sites.test_lab import CLIENT, STATE, line_after, refusal
from tests.support.guest.bundle import built_bundle, released_bundle
from tests.support.sites.deployment import PRICES
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.upgrade import RELEASE_0_6_1
from tests.support.waiting import eventually_sync

pytestmark = test_lab.pytestmark

BILL = "intertie --context lab-admin bill"
INSTALL_S = 600
WAIT_S = 180
SMALL = {"cpu": 0.1, "memory": "128MiB", "disk": "64MiB"}
TRAIN = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ -e state ] || { head -c 9M /dev/urandom > weights; sha256sum weights > sum; echo 0 1 > state; }
sha256sum --quiet -c sum
read step value < state
trap 'code=143' TERM
trap 'code=0' USR1
while [ -z "$code" ]; do
    step=$((step + 1)) value=$((value * 3 % 1000003))
    echo $step $value > state
    echo $step
    sleep 3 || true
done
cp state "$INTERTIE_OUTPUT_DIR"
exit $code
"""
FAIL_THEN_RESUME = """
cd "$INTERTIE_CHECKPOINT_DIR"
if [ -e large ]; then sha256sum -c small; exit; fi
head -c 9M /dev/urandom > large; sha256sum large > small; exit 1
"""
SERVE = "echo hello > index.html; exec /usr/bin/python3 -m http.server 8123"
FETCH = """python3 -c 'import urllib.request as u; u.urlopen("http://127.0.0.1:8123").read()'"""
SHARE = """
cd "$INTERTIE_CHECKPOINT_DIR"
if [ "$INTERTIE_NODE_RANK" = 0 ]; then touch shared; exit; fi
until [ -e shared ]; do sleep 1; done
"""


@dataclass
class Consortium:
    """`pids` has the processes from before the upgrade, and `request` calls the service."""

    head: Host
    worker: Host
    east: Host
    laptop: Host
    pids: dict[str, list[str]] = field(default_factory=dict)
    request: str = ""

    @property
    def nodes(self) -> tuple[Host, ...]:
        return self.head, self.worker, self.east

    def pids_of(self, name: str) -> list[str]:
        found = (each.attempt(f"pgrep -f '^{name} 9000'").stdout for each in self.nodes)
        return "".join(found).split()

    def wait_for(self, name: str, ranks: int = 1) -> list[str]:
        eventually_sync(lambda: len(self.pids_of(name)) == ranks, WAIT_S, 1, what=name)
        return self.pids_of(name)

    def release(self, name: str, ranks: int = 1) -> None:
        """Let a script of `blocking` end. If it started twice, the task would never succeed."""
        self.wait_for(name, ranks)
        for each in self.nodes:
            each.attempt(f"kill $(pgrep -f '^{name} 9000')")
        self.pids.pop(name, None)

    def check_undisturbed(self) -> None:
        assert {name: self.pids_of(name) for name in self.pids} == self.pids
        wait_until_prints(self.laptop, self.request, "hello")
        wait_until_prints(self.laptop, "intertie task exec ann -- cat notes", "draft")

    def training_hosts(self) -> list[Host]:
        return [each for each in self.nodes if each.attempt("pgrep -f '100000[3]'").stdout]

    def move_training(self, source: Host, target: Host) -> None:
        device = f"{source.name} --device 0 --reason test"
        task = self.laptop.run("intertie task show training -o name").strip()
        source.run(f"intertie pool node quarantine {device}")
        source.run(f"intertie pool run evict {task} --reason test")
        eventually_sync(lambda: self.training_hosts() == [target], WAIT_S, 1)
        source.run(f"intertie pool node release {device}")


def blocking(name: str) -> str:
    return f"echo started; (exec -a {name} sleep 9000) || echo finished"


def task_file(host: Host, name: str, script: str, region: str, gpu: str = "", **fields: Any) -> str:
    """Write a task file on a host, and return its name."""
    spec = {
        "name": name,
        "run": {"command": ["bash", "-ec", script]},
        "resources": {**SMALL, "accelerators": gpu} if gpu else SMALL,
        "placement": {"only": [region]},
    }
    host.write(f"{name}.yaml", json.dumps(spec | fields))
    return f"{name}.yaml"


def submit(host: Host, name: str, script: str, region: str, **fields: Any) -> None:
    host.run(f"intertie submit {task_file(host, name, script, region, **fields)}")


def add_node_host(site: Site, name: str, gpus: str) -> Host:
    host = site.add_host(name, bare=True)
    host.write(
        "/etc/systemd/system/intertie-.service.d/gpus.conf",
        f"[Service]\nEnvironment=INTERTIE_AGENT_FAKE_GPUS={gpus}\n"
        "Environment=INTERTIE_FEDERATION_ALLOW_SIMULATED_DEVICES=true\n",
    )
    return host


def install_old_labs(bed: Bed) -> Consortium:
    campus = bed.add_site("campus")
    head = add_node_host(campus, "head", "H100:1")
    worker = add_node_host(campus, "w1", "A100:1")
    east = add_node_host(bed.add_site("institute"), "east", "H100:1")
    laptop = campus.add_host("laptop", bare=True)
    archive = released_bundle(RELEASE_0_6_1)
    shutil.copy(archive, head.path(archive.name))
    init = code_blocks(test_lab.PAGE, "Start the head")[0].strip()
    printed = head.run(f"{init} --worker --invite-lab east", INSTALL_S)
    worker.run(f"{line_after('On each worker', printed)} --services", INSTALL_S)
    laptop.run(f"{line_after('For ann', printed)}; ln -s {CLIENT} /usr/local/bin/", INSTALL_S)
    options = f"--host {east.address} --jurisdiction FR --worker"
    east.run(f"{line_after('On the head of east', printed)} {options}", INSTALL_S)
    return Consortium(head, worker, east, laptop)


def share_machines(labs: Consortium) -> None:
    for host, name, other in ((labs.head, "lab", "east"), (labs.east, "east", "lab")):
        host.write("prices.yaml", PRICES.replace("eu-", f"{name}-"))
        host.write("lending.yaml", "projects: [lab-team, east-team]")
        host.run(f"""
            intertie --context {name}-operator bill tariff publish prices.yaml --yes
            intertie pool lend lending.yaml --reason 'joint paper'
            intertie project trust --add {other}""")
    labs.head.run(f"intertie join --dir {STATE}/region --services")
    labs.head.run("systemctl restart intertie-regional-lab")


@pytest.fixture(scope="module")
def consortium(module_bed: Bed) -> Consortium:
    labs = install_old_labs(module_bed)
    share_machines(labs)
    return labs


@pytest.fixture
def labs(module_bed: Bed, consortium: Consortium) -> Consortium:
    return consortium


def upgrade_lab(head: Host) -> None:
    archive = built_bundle("x86_64")
    shutil.copy(archive, head.path(archive.name))
    (commands,) = code_blocks("operate/upgrade.md", "Upgrade labs that share")
    head.run(commands, INSTALL_S)


def test_both_labs_work_and_are_invoiced_with_the_old_version(labs: Consortium) -> None:
    ann = labs.laptop
    saves = {"interval": "20s", "settle": "200ms"}
    submit(ann, "failed", FAIL_THEN_RESUME, "lab", checkpoint=saves)
    submit(ann, "gang", blocking("gang"), "lab", gang={"nodes": 2})
    submit(ann, "dependent", blocking("dependent"), "east", depends_on=["gang"])
    submit(ann, "queue", blocking("queue"), "lab", gpu="A100:1", array=3)
    submit(ann, "server", SERVE, "east")
    submit(labs.east, "guest", blocking("guest"), "lab")
    submit(labs.east, "sweep", blocking("sweep"), "east", array=3, max_parallel=1)
    ann.run("intertie workspace create --cpu 0.1 --memory 256MiB --disk 64MiB --region lab")
    ann.run("intertie task exec ann -- sh -c 'echo draft > notes'")
    submit(
        ann, "training", TRAIN, "", gpu="H100:1", checkpoint=saves, placement={"prefer": ["lab"]}
    )
    file = task_file(ann, "site", SERVE, "lab", kind="service", service={"port": 8123})
    deployed = ann.run(f"intertie service deploy {file}")
    labs.request = "; ".join(re.findall(r"INTERTIE_API_KEY=\S+|curl .*", deployed))
    for name, ranks in {"gang": 2, "queue": 1, "guest": 1, "sweep": 1}.items():
        labs.pids[name] = labs.wait_for(name, ranks)
    eventually_sync(lambda: labs.training_hosts() == [labs.head], WAIT_S, 1)
    wait_until_prints(ann, "intertie task list --state FAILED", "failed")
    labs.check_undisturbed()

    for payer, name in ((ann, "training"), (labs.east, "guest")):
        wait_until_prints(payer, "intertie bill usage --by name", name)
    labs.head.run(f"{BILL} close --early")
    for payer in (ann, labs.east):
        payer.run("intertie bill invoice $(intertie bill invoice -o name) -o json > old.json")


def test_both_labs_upgrade_while_their_tasks_run(labs: Consortium) -> None:
    upgrade_lab(labs.head)
    upgrade_lab(labs.east)
    labs.check_undisturbed()
    assert len({each.path("/opt/intertie/bin").readlink() for each in labs.nodes}) == 1
    wait_until_prints(labs.head, "intertie project show", "AGREED")
    (run,) = labs.head.json("intertie task show training")["runs"]
    assert run["placements"] == 1


def test_tasks_run_and_move_in_both_labs(labs: Consortium) -> None:
    labs.move_training(labs.head, labs.east)
    for name in ("queue", "sweep"):
        labs.release(name)
    submit(labs.laptop, "pair", blocking("pair"), "lab", gang={"nodes": 2})
    submit(labs.head, "away", blocking("away"), "east")
    submit(labs.east, "visitor", blocking("visitor"), "lab")
    labs.release("pair", 2)
    for name, readers in (("away", [labs.head, labs.laptop]), ("visitor", [labs.east])):
        wait_until_prints(readers[0], f"intertie task logs {name}", "started")
        labs.release(name)
        for reader in readers:
            assert reader.run(f"intertie task logs {name} --follow") == "started\nfinished\n"
    assert labs.head.run("intertie task logs gang").count("started") == 2
    for name in ("queue", "sweep"):
        labs.pids[name] = labs.wait_for(name)
    labs.move_training(labs.east, labs.head)
    assert labs.head.json("intertie task show training")["runs"][-1]["at_home"]
    labs.check_undisturbed()


def test_the_second_lab_is_an_ordinary_region(labs: Consortium) -> None:
    assert "project trust --add" in refusal(labs.head, "intertie server init --invite-lab east")
    assert "ordinary region" in refusal(labs.east, "intertie server init")
    labs.east.run("systemctl start intertie-renew-east; intertie project show")
    labs.east.run("intertie server backup save /var/backups/east; intertie pool node list")
    labs.check_undisturbed()


def test_all_work_ends_with_exact_results(labs: Consortium) -> None:
    ann = labs.laptop
    ann.run("intertie task retry failed")
    submit(ann, "linked", FETCH, "lab", connect=[{"task": "server", "port": 8123}])
    assert not labs.pids_of("dependent")
    labs.release("gang", 2)
    for name in ("queue", "sweep", "guest", "dependent", "queue", "sweep"):
        labs.release(name)
    labs.head.run("kill -USR1 $(pgrep -of '^[/a-z]*bash -ec .*100000[3]')")
    ann.run("intertie task wait failed linked gang dependent queue training pair away")
    labs.east.run("intertie task wait guest sweep visitor")
    assert sorted(re.findall("started|finished", labs.head.run("intertie task logs queue"))) == (
        ["finished"] * 3 + ["started"] * 3
    )

    ann.run("intertie task outputs training --download result")
    steps, value = map(int, ann.run("cat result/state").split())
    assert value == pow(3, steps, 1_000_003)
    logged = labs.head.run("intertie task logs training").split()
    assert list(map(int, logged)) == list(range(1, steps + 1))
    ann.run("intertie workspace stop; intertie service delete site")
    ann.run("intertie task cancel server")


def test_the_old_client_reads_the_new_runs(labs: Consortium) -> None:
    submit(labs.head, "sharing", SHARE + blocking("sharing"), "lab", gang={"nodes": 2})
    labs.wait_for("sharing")
    wait_until_prints(labs.head, "intertie task show sharing -o json", "ONLY_SERVING")
    assert "RUNNING" in labs.laptop.run("intertie task show sharing")
    labs.release("sharing")
    labs.laptop.run("intertie task wait sharing; intertie workspace start")
    assert labs.laptop.run("intertie task exec ann -- cat notes") == "draft\n"
    labs.laptop.run("intertie workspace stop")


def invoiced_seconds(payer: Host) -> dict[str, Counter[int]]:
    """Verify all invoices of a project, and return for how long they bill each rank of a task."""
    old = json.loads(payer.path("old.json").read_text())
    assert payer.json(f"intertie bill invoice {old['invoice']['number']}") == old
    payer.run("intertie bill metering pull logs")
    seconds: dict[str, Counter[int]] = defaultdict(Counter)
    for number in payer.run("intertie bill invoice -o name").split():
        file = f"{number}.json"
        payer.run(f"intertie bill invoice {number} -o json > {file}")
        verify = f"intertie bill verify {file} --logs logs"
        payer.run(verify)
        lines = json.loads(payer.path(file).read_text())["invoice"]["lines"]
        for position, line in enumerate(lines, start=1):
            if (line["kind"], line["meter"]) == ("usage", "cpu.held_core_ms"):
                for record in map(
                    json.loads, payer.run(f"{verify} --line {position}").splitlines()
                ):
                    if not record["run"].endswith(".0"):  # That is staging.
                        # Each rank has a tenth of a core.
                        seconds[record["task"]][record["rank"]] += record["quantity"] / 100
    return seconds


def check_billed_once(task: Any, ranks_s: list[float]) -> None:
    """Compare the invoiced time of each rank with the task's runs, which show the longest."""
    assert len(ranks_s) == task["spec"].get("gang", {}).get("nodes", 1)
    parse = datetime.fromisoformat
    runs = [run for run in task["runs"] if "start_time" in run]
    process_s = sum(float(run.get(key, "0s")[:-1]) for run in runs for key in ("useful", "lost"))
    assert max(ranks_s) == pytest.approx(process_s, abs=1), task
    elapsed_s = sum(
        (parse(run["end_time"]) - parse(run["start_time"])).total_seconds() for run in runs
    )
    # A run ends after its last upload, which is free. A lost usage sample would be a minute.
    assert all(elapsed_s - 30 < billed_s < elapsed_s + 5 for billed_s in ranks_s), task


def close_and_check_invoices(labs: Consortium) -> bool:
    labs.head.run(f"{BILL} close --early; {BILL} reconcile")
    for payer, task_count in ((labs.laptop, 14), (labs.east, 5)):
        invoiced = invoiced_seconds(payer)
        tasks = [payer.json(f"intertie task show {task_id}") for task_id in invoiced]
        assert len(tasks) == task_count, " ".join(task["spec"]["name"] for task in tasks)
        for task, seconds in zip(tasks, invoiced.values(), strict=True):
            check_billed_once(task, list(seconds.values()))
            starts = sum(run.get("placements", 0) for run in task["runs"])
            assert starts == {"training": 3, "failed": 2, "ann": 2}.get(task["spec"]["name"], 1)
    return True


def test_the_old_and_the_new_invoices_bill_each_second_once(labs: Consortium) -> None:
    # The last records may still be on their way to the federation. The next close then bills them.
    eventually_sync(lambda: close_and_check_invoices(labs), WAIT_S, 2)
