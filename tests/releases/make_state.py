"""Make the state of a release: `python -m tests.releases.make_state VERSION`, as root."""

import sys
from datetime import UTC, datetime
from typing import Any

from tests.releases import workload
from tests.releases.archive import CONTEXTS, LAB, SAVED, StateRecord, has_partner, pack
from tests.releases.install import add_host, install_release, real_time_s
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site, open_bed
from tests.support.sites.runbook import wait_until_prints

START = datetime(2016, 1, 11, 9, tzinfo=UTC)
"""The date on the hosts. A root CA lasts ten years."""

_TARIFF = """\
version: lab-2016
currency: EUR
rates:
  - {meter: device, price: 3600}
  - {meter: cpu, price: 360}
"""
"""High prices give runs of a few seconds an amount due."""
_HOST_CAS = "/etc/ssl/certs/ca-certificates.crt"
_HEAD_COMMANDS = (
    "task outputs succeeded",
    "task checkpoint failed",
    "task list sweep",
    "secret list",
    "workspace list",
    "service show web",
    "service key list web",
    "project show lab-team",
    "pool lending",
    "bill invoice",
    "bill tariff show",
    "bill usage --by name",
    "--context lab-admin region list",
    "--context lab-admin admin policy get",
)
_PARTNER_COMMANDS = ("pool partner list", "pool reservation list")


def add_release_host(site: Site, name: str, version: str, offset_s: int) -> Host:
    host = add_host(site, name, offset_s=offset_s)
    install_release(host, version)
    # An agent copies the host's CA certificates into its state, and those must stay out of it.
    host.run(f"mkdir {SAVED}; rm -f {_HOST_CAS}; touch {_HOST_CAS}")
    return host


def start_head(head: Host) -> str:
    """Start a lab with a simulated GPU and a tariff, and return its line for workers."""
    init = f"intertie server init --host {head.dns_name} --jurisdiction DE --worker --services"
    line = head.json(init)["worker"]
    head.configure(f"{LAB}/federation/config.toml", {"allow_simulated_devices": True})
    head.configure(f"{LAB}/node/config.toml", {"fake_gpus": "H100:1"})
    head.write("tariff.yaml", _TARIFF)
    head.run("systemctl restart intertie-federation-fed-1 intertie-agent-head")
    wait_until_prints(head, "intertie region list -o json", "H100")
    # Tasks refuse prices far above the usual ones, so this is also the default tariff.
    head.run("""
        intertie --context lab-admin bill tariff publish tariff.yaml --region lab --yes
        intertie --context lab-admin bill tariff publish tariff.yaml --yes""")
    return str(line)


def add_tenant(head: Host, east: Host) -> None:
    line = head.json("intertie server init --invite-lab east")["lab"]
    east.run(f"{line} --host {east.dns_name} --jurisdiction DE --worker")
    head.run("intertie server init --share-with east")
    east.run("intertie server init --share-with lab")


def add_partner(head: Host, east: Host) -> None:
    east.run(f"intertie server init --host {east.dns_name} --jurisdiction DE --name east --worker")
    line = head.json("intertie server init --invite-lab east")["lab"]
    head.run(east.json(line)["lab"])


def set_operators_rules(head: Host) -> None:
    head.run("""
        intertie pool lend --default-run 4h --longest-run 3d --reason 'take turns'
        intertie pool reservation create paper --nodes head --project lab-team \\
            --since +2d --for 1d --reason deadline --yes""")


def save_invoice(head: Host) -> None:
    """Close the month, and save its invoice with the logs that verify it."""
    closed = head.json("intertie --context lab-admin bill close --early")
    (number,) = (each["number"] for each in closed["invoices"] if each["payer"] == "lab-team")
    head.run(f"""
        intertie bill invoice {number} -o json > {SAVED}/invoice.json
        intertie bill metering pull {SAVED}/logs
        intertie bill verify {SAVED}/invoice.json --logs {SAVED}/logs""")


def record_output(host: Host, commands: tuple[str, ...]) -> dict[str, Any]:
    """Return what the commands print, and what those of each task print."""
    printed = {command: host.json(f"intertie {command}") for command in commands}
    printed["task list"] = host.json("intertie task list")
    for task in printed["task list"]["tasks"]:
        name = task["name"].rpartition("/")[2]
        for command in (f"task show {name}", f"task events {name}"):
            printed[command] = host.json(f"intertie {command}")
    return printed


def back_up_lab(head: Host) -> None:
    """Only the head gets this backup, because it is encrypted and so cannot be compressed."""
    head.run(f"""
        intertie server backup save {SAVED}/backups --with-files
        mv {LAB}/recovery.key {SAVED}""")


def back_up_servers(host: Host) -> None:
    """Save the contexts, and a backup of each server."""
    host.run(f"cp {CONTEXTS} {SAVED}/contexts.toml")
    for part in ("federation", "region"):
        config = f"{LAB}/{part}/config.toml"
        if host.path(config).exists():
            target = f"{SAVED}/{part}.tar --allow-unencrypted"
            host.run(f"intertie server backup save {target} --config {config}")


def make_state(bed: Bed, version: str) -> None:
    offset_s = int(START.timestamp()) - real_time_s()
    site = bed.add_site("campus")
    head = add_release_host(site, "head", version, offset_s)
    east = add_release_host(site, "east", version, offset_s)
    worker_line = start_head(head)
    commands: tuple[str, ...] = _HEAD_COMMANDS
    if has_partner(version):
        add_partner(head, east)
        set_operators_rules(head)
        commands += _PARTNER_COMMANDS
    else:
        add_tenant(head, east)

    workload.run_finished_tasks(head)
    workload.hold_task(head)
    workload.run_task_of_east(east, "east")
    workload.create_workspace(head)
    save_invoice(head)
    if has_partner(version):
        head.run(f"intertie bill feed --cursor {SAVED}/feed.cursor --out {SAVED}/feed.jsonl")
    workload.deploy_service(head)
    workload.start_unfinished_tasks(head)
    if not has_partner(version):
        add_release_host(site, "spare", version, offset_s).run(worker_line)
        workload.start_merged_gang(head)

    # The tasks of a region that is off become UNKNOWN, and cannot finish cancelling.
    printed = {"east": record_output(east, ("pool lending",))}
    back_up_servers(east)
    east.power_off()
    head.run("intertie task cancel cancelling")
    workload.wait_for(head, cancelling="CANCELLING", unknown="UNKNOWN")
    printed["head"] = record_output(head, commands)
    back_up_servers(head)
    back_up_lab(head)
    head.power_off()

    record = StateRecord(version, real_time_s() + offset_s, printed)
    (bed.directory / "state").mkdir()
    print(pack(record, [head, east], bed.directory / "state"))


if __name__ == "__main__":
    with open_bed() as opened:
        make_state(opened, sys.argv[1])
