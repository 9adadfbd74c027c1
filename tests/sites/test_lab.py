"""Follow docs/start/lab.md from the bundle, on hosts with systemd and without Intertie."""

import os
import re
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.support.browser import open_browser
from tests.support.guest.bundle import built_bundle
from tests.support.registry import busybox_layer, running_registry
from tests.support.sites.host import Host
from tests.support.sites.network import Bed
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.hosts,
    pytest.mark.timeout(1_800),  # It may have to build the bundle.
    pytest.mark.skipif(not Path("/lib/systemd/systemd").exists(), reason="needs systemd"),
]

PAGE = "start/lab.md"
STATE = "/var/lib/intertie"
CLIENT = "~/.local/bin/intertie"
REGISTRY = "head.example.net:5000"


@dataclass(frozen=True)
class Lab:
    """The hosts after the first task. `typed` has all lines so far, and `output` is the task's."""

    head: Host
    workers: list[Host]
    laptop: Host
    worker_line: str
    typed: list[str]
    output: str


def line_after(title: str, output: str) -> str:
    return output.partition(f"\n{title}")[2].splitlines()[1]


def refusal(host: Host, line: str) -> str:
    done = host.attempt(line)
    assert done.returncode != 0, done.stdout
    return " ".join((done.stdout + done.stderr).split())


@pytest.fixture(scope="module")
def lab(module_bed: Bed) -> Lab:
    campus = module_bed.add_site("campus")
    head, *workers, laptop = (campus.add_host(n, bare=True) for n in ("head", "w1", "w2", "laptop"))
    archive = built_bundle("x86_64")
    head.path(archive.name).write_bytes(archive.read_bytes())
    typed: list[str] = []

    def type_in(host: Host, *blocks: str) -> str:
        lines = "".join(blocks).splitlines()
        typed.extend(lines)
        return "".join(map(host.run, lines))

    printed = type_in(head, *code_blocks(PAGE, "Start the head"))
    print(printed)
    worker_line = line_after("On each worker", printed)
    for worker in workers:
        print(type_in(worker, worker_line))
    print(type_in(laptop, line_after("For ann", printed)))
    output = type_in(laptop, *code_blocks(PAGE, "Run a task"))
    return Lab(head, workers, laptop, worker_line, typed, output)


@pytest.fixture(scope="module")
def image(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return an image, with its digest, in an HTTP registry on the lab's network."""
    directory = tmp_path_factory.mktemp("registry")
    with running_registry(directory) as registry:
        digest = registry.push("tools:1", busybox_layer())
    config = directory / "config.yml"
    lab.head.start(f"REGISTRY_HTTP_ADDR=:5000 docker-registry serve {config}").wait_for_ports(5000)
    mirrors = {REGISTRY: f"http://{REGISTRY}"}
    lab.head.configure(f"{STATE}/region/config.toml", {"network.mirrors": mirrors})
    lab.head.run("systemctl restart intertie-regional-lab")
    return f"{REGISTRY}/tools@{digest}"


def test_six_lines_lead_to_a_metered_task_with_its_users_name(module_bed: Bed, lab: Lab) -> None:
    assert len(lab.typed) <= 6
    assert "hello from the lab" in lab.output
    assert re.search(r"lab-team +ann .*SUCCEEDED +w[12]", lab.head.run("intertie pool run list"))
    wait_until_prints(lab.head, "intertie pool node list | grep -cw REACHABLE", "2")
    wait_until_prints(lab.laptop, f"{CLIENT} bill usage --by user", "ann")


def chromium_on(laptop: Host, head: Host, directory: Path) -> Path:
    """Return a browser that accepts the head's certificate, as a user does after the warning."""
    pin = head.run(
        f"openssl pkey -in {STATE}/console/key.pem -pubout -outform der"
        " | openssl dgst -sha256 -binary | base64"
    ).strip()
    chromium = directory / "chromium"
    chromium.write_text(
        f"#!/bin/sh\nexec nsenter --net --target={laptop.pid} chromium "
        f"'--host-resolver-rules=MAP {head.dns_name} {head.address}' "
        f'--no-proxy-server --ignore-certificate-errors-spki-list={pin} "$@"\n'
    )
    chromium.chmod(0o755)
    return chromium


async def test_the_console_opens_on_the_laptop(lab: Lab, tmp_path: Path) -> None:
    async with open_browser(chromium_on(lab.laptop, lab.head, tmp_path)) as browser:
        page = browser.page
        await page.goto(lab.laptop.run(code_blocks(PAGE, "Open the console")[0]).strip())
        await page.get_by_role("button", name="Sign in").click()
        await page.get_by_role("link", name="Tasks", exact=True).first.click()
        await expect(page.get_by_role("row").filter(has_text="Succeeded").first).to_be_visible()


def test_a_repeated_command_keeps_keys_and_processes(lab: Lab) -> None:
    state = (
        f"find {STATE} -name '*key*' -type f -o -name '*.toml' | sort | xargs sha256sum;"
        "systemctl show --property=MainPID 'intertie-*' | sort"
    )
    before = lab.head.run(state)
    lab.head.run(f"https_proxy=http://127.0.0.1:9 {lab.typed[1]}")  # It must bypass the proxy.
    assert "For chen" in lab.head.run(code_blocks(PAGE, "Add people and machines")[0])
    assert "has DE" in refusal(lab.head, "intertie server init --jurisdiction FR")
    assert "another directory" in refusal(lab.head, f"{lab.typed[1]} --dir other")
    assert lab.head.run(state) == before
    lab.workers[0].run(lab.worker_line)
    assert "is in use" in refusal(lab.workers[0], f"{lab.worker_line} --node other")


def test_bad_downloads_and_tokens_get_a_remedy(lab: Lab) -> None:
    host = lab.head.site.add_host("w3", bare=True)
    installed = host.run("ls -A /opt")  # It can have the Python of the tests.
    for pattern in ("*.sh", "*.tar.gz"):
        file = f"{STATE}/region/installers/*/{pattern}"
        lab.head.run(f"printf '\\ntouch /opt/x' >> {file}")
        try:
            assert "was altered" in refusal(host, lab.worker_line)
        finally:
            lab.head.run(f"truncate --size=-13 {file}")
        assert host.run("ls -A /opt") == installed
    assert "--archive" in refusal(host, f"setarch i686 bash <<'END'\n{lab.worker_line}\nEND")
    token = lab.head.run("intertie admin token create --role node --ttl 1ms -o name").strip()
    expired = refusal(lab.workers[0], f"intertie join {token} --check")
    assert re.search("expired.*intertie server init", expired)


def test_a_second_computer_and_withdrawn_lines(lab: Lab) -> None:
    desktop = lab.head.site.add_host("desktop", bare=True)
    (invite,) = code_blocks(PAGE, "Add a second computer")
    leaked = lab.head.run(invite)
    for command in re.findall("To withdraw it: (.*)", leaked):
        lab.head.run(command)
    assert "was revoked" in refusal(desktop, line_after("For ann", leaked))
    assert "was revoked" in refusal(lab.workers[0], line_after("On each worker", leaked))
    line = line_after("For ann", lab.head.run(invite))
    assert len(line) < 400
    assert "bad download" in refusal(desktop, line.replace("-q ^", "-q ^0"))
    desktop.run(line)
    for computer in (lab.laptop, desktop):
        assert "SUCCEEDED" in computer.run(f"{CLIENT} status")
    assert not desktop.run("find ~/.local -name edge_agent -o -name crun -o -name numpy")
    print(lab.head.run(f"find {STATE} -name '*gz' | xargs du -m"))


def test_a_wiped_worker_is_replaced_and_runs_its_lost_task(lab: Lab) -> None:
    (replace,) = code_blocks(PAGE, "Replace a worker")
    new = lab.head.site.add_host("reinstalled", bare=True)
    assert refusal(new, f"{lab.worker_line} --node w1").count("--node w1-2") == 1
    assert "is connected" in refusal(lab.head, replace)
    lab.head.run("intertie pool node quarantine w2 --reason 'w1 is the only node'")
    lab.laptop.run(f"{CLIENT} submit --workdir '' --set name=long -- sleep 3000")
    wait_until_prints(lab.head, "intertie pool run list --live", "RUNNING")
    lab.workers[0].power_off()
    for host, command in ((lab.head, "intertie"), (lab.laptop, CLIENT)):
        wait_until_prints(host, f"{command} status | grep ^w1", "unreachable")
    print(lab.head.run("intertie status; intertie ui"))
    assert "pool node remove" in refusal(new, f"{lab.worker_line} --node w1")
    new.run(line_after("On each worker", lab.head.run(replace)) + " --node w1")
    lab.workers[0] = new
    wait_until_prints(lab.head, "intertie pool run list --live", "RUNNING")
    lab.laptop.run(f"{CLIENT} task cancel long")
    lab.head.run("intertie pool node release w2 --reason done")


def test_a_first_service_takes_two_commands(lab: Lab) -> None:
    run = "{command: [python3, -m, http.server, '8000']}"
    lab.laptop.write(
        "app/hello.yaml", f"name: hello\nkind: service\nrun: {run}\nservice: {{port: 8000}}"
    )
    deploy = f"cd app && {CLIENT} service deploy hello.yaml 2>&1"
    (enable,) = code_blocks(PAGE, "Serve a model")
    assert enable.strip() in refusal(lab.laptop, deploy)
    lab.head.run(enable)
    printed = lab.laptop.run(deploy)
    print(printed)
    call = re.findall(r"(?m)^\s*((?:export|curl) (?:.*\\\n)*.*)", printed)
    assert "Directory listing" in lab.laptop.run("\n".join(call))
    lab.laptop.run(f"{CLIENT} service delete hello")


def test_a_second_lab_shares_only_what_is_lent_and_trusted(lab: Lab, image: str) -> None:
    east = lab.head.site.add_host("east", bare=True)
    archive = built_bundle("x86_64")
    east.path(archive.name).write_bytes(archive.read_bytes())
    east.run(lab.typed[0])
    line = (
        f"/opt/intertie/bin/intertie server init --host {east.address} --jurisdiction FR --worker"
    )
    east.start("python3 -m http.server 7172").wait_for_ports(7172)
    assert "--port-offset 100" in refusal(east, line)
    line += " --port-offset 100"
    first = east.start(line)
    eventually_sync(east.path(f"{STATE}/region/config.toml").exists, 120)
    os.killpg(first.process.pid, signal.SIGKILL)
    first.wait()
    assert "lab is the home of lab-team" in east.run(line)

    invitation = line_after("On the head of", east.run("intertie server init --invite-lab north"))
    lab.head.run(f"{invitation} --lend-only")
    assert lab.head.json("intertie project show")["trust"]["regions"] == ["lab"]

    # Both projects are called lab-team, but only the lab's own may reach its servers.
    lab.head.run("intertie pool node quarantine w2 --reason 'both labs use the cache of w1'")
    submit = "intertie submit --workdir '' --follow"
    borrow = f"{submit} --set 'placement={{only: [north]}}'"
    connect = f"-- bash -c ': </dev/tcp/{lab.head.address}/5000'"
    lab.head.run(f"{submit} {connect}")
    wait_until_prints(east, "intertie region list | grep ^north", " REACHABLE")
    assert "Connection refused" in refusal(east, f"{borrow} {connect}")
    lab.head.run(f"{submit} --image {image} -- sh -c :")
    pull = east.start(f"{borrow} --image {image} -- sh -c :")
    eventually_sync(lambda: "network.project_egress" in pull.output(), 60)
    print(pull.output())
