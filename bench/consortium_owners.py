"""The last steps of `bench.consortium`: the owner decides, against a guest and after a restore."""

from bench.consortium_sites import (
    DISK,
    DISK_BYTES,
    FEDERATION_UNIT,
    HEIR,
    LABS,
    START_TIMEOUT_S,
    STATE,
    TINY,
    Consortium,
    operator,
)
from intertie.model.restore import CONFIRM_COMMAND
from tests.support.sites.host import Host
from tests.support.sites.runbook import wait_until_prints
from tests.support.waiting import eventually_sync

AT_HEIR = f"--set placement.only=[{HEIR}] --cpu 0.2 --memory 64MiB --workdir ''"
SAVE_TOO_MUCH = f"""
trap 'head -c {DISK_BYTES + (8 << 20)} /dev/urandom > $INTERTIE_CHECKPOINT_DIR/save; exit 75' TERM
echo started
while sleep 1; do :; done
"""
"""No region's disk can take this save."""
OWNER_WAIT = "3m"
"""The notice, the kill and the start of the owner's task."""


def _wait_for_start(user: Host, name: str) -> None:
    wait_until_prints(user, f"intertie task logs {name}", "started")


def evict_guest_that_cannot_save(sites: Consortium) -> None:
    """Let Ann borrow a node of Chen's home, and let Chen ask for all its devices."""
    ann = sites.users["ann"]
    gpus = f"--gpus {LABS[HEIR]}"
    ann.write("hoarder.sh", SAVE_TOO_MUCH)
    options = f"{gpus} {AT_HEIR} --checkpoint --disk 1GiB --set resources.memory=1GiB"
    ann.run(f'intertie submit --name hoarder {options} -- bash -c "$(cat hoarder.sh)"')
    _wait_for_start(ann, "hoarder")
    try:
        owner = f"--nodes 2 {gpus} {AT_HEIR} --disk 64MiB --wait --timeout {OWNER_WAIT}"
        sites.users["chen"].run(f"intertie submit --name owner {owner} -- true", START_TIMEOUT_S)
        # The owner needs no disk, so it starts while the guest still tries to upload.
        eventually_sync(
            lambda: ann.json("intertie task show hoarder")["runs"][0].get("outcome"),
            START_TIMEOUT_S,
            every_s=3,
            what="the end of the guest's run",
        )
        task = ann.json("intertie task show hoarder")
        assert task["state"] != "TASK_STATE_SUCCEEDED", "the guest succeeded without its save"
    finally:
        ann.attempt("intertie task cancel hoarder")


def restore_lab(sites: Consortium) -> None:
    """Restore the heir's head from its own nightly backups. Only the confirmation is left to do."""
    head = sites.heads[HEIR]
    chen = sites.users["chen"]
    lasting = "bash -c 'echo started; exec -a lasting sleep 3600'"
    chen.run(f"intertie submit --name lasting {AT_HEIR} --disk 64MiB -- {lasting}")
    _wait_for_start(chen, "lasting")
    before = _lasting_processes(sites)
    _replace_head(sites, head)

    chen.run(f"intertie submit --name patient {AT_HEIR} --disk 64MiB -- echo started")
    wait_until_prints(chen, "intertie task show patient", "is paused")
    failing = head.run("intertie status -o name").splitlines()
    paused = [line for line in failing if line.endswith(" restore")]
    assert len(paused) == 2, f"status does not show both pauses: {failing}"
    head.run(f"{CONFIRM_COMMAND} --yes")

    _wait_for_start(chen, "patient")
    eventually_sync(
        lambda: "restored" not in head.attempt(f"{operator(HEIR)} status --pool").stdout,
        START_TIMEOUT_S,
        every_s=3,
        what="the resync",
    )
    sites.users["ann"].run(
        f"intertie submit --name guest --set placement.only=[{HEIR}] {TINY} -- true"
    )
    assert _lasting_processes(sites) == before, "the restore has stopped a running task"
    chen.run("intertie task cancel lasting")


def _lasting_processes(sites: Consortium) -> list[str]:
    return [node.attempt("pgrep -f '^lasting'").stdout for node in sites.nodes_of(HEIR)]


def _replace_head(sites: Consortium, head: Host) -> None:
    """Back up a lab, and restore it into an empty directory, without its small disk."""
    region = f"intertie-regional-{HEIR}"
    head.run(f"""
        export INTERTIE_REGIONAL_STORE=sqlite:///{DISK}/store.sqlite
        INTERTIE_REGIONAL_BLOBS={DISK}/blobs intertie server backup save""")
    for unit in (FEDERATION_UNIT, region):
        sites.stop_server(head, unit)
    head.run(
        f"""
        mv {STATE} lost
        rm /etc/systemd/system/{region}.service.d/disk.conf
        systemctl daemon-reload
        intertie server init --restore lost/backups/nightly --key lost/recovery.key""",
        START_TIMEOUT_S,
    )
    for unit in (FEDERATION_UNIT, region):
        sites.start_server(head, unit)
