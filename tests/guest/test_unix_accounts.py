"""Tasks use real accounts and a conda environment on the kernel's NFS server, with root_squash."""

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from intertie.model.spec import DataItem, Gang
from tests.support.cluster import RealCluster, User
from tests.support.conda import needs_micromamba
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch, make_empty_cluster
from tests.support.unix_accounts import HOME, make_home, output

pytestmark = needs_micromamba

ENVIRONMENT = "/nfs/home/carol/env"
SHARE = DataItem(name="share", uri="volume:share", mode="write")
SERVE = """
groupadd --gid 3000 vision
groupadd --gid 3001 docker
mkdir -p /srv/export/home /srv/export/share /nfs
useradd --uid 2001 --groups vision,docker,sudo --home-dir /nfs/home/carol --shell /bin/sh carol
cd /srv/export
install --directory --mode 700 --owner 2002 home/dave
echo secret > home/dave/note
chown -R carol: home/carol
chmod 700 home/carol
install --mode 755 /usr/bin/id share/id
chgrp vision share
chmod 2770 share
echo '/srv/export 127.0.0.1(rw,root_squash,fsid=0,no_subtree_check)' > /etc/exports
mkdir -p /etc/nfs.conf.d
printf '[nfsd]\\ngrace-time=10\\nlease-time=10\\n' > /etc/nfs.conf.d/tests.conf
systemctl start nfs-server
mount -t nfs4 127.0.0.1:/ /nfs
"""
UNDO = """
umount --lazy /nfs; systemctl stop nfs-server; : > /etc/exports
userdel --force carol; groupdel vision; groupdel docker; rm -rf /srv/export
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    cluster = make_empty_cluster()
    volumes: dict[str, Any] = {
        name: {"path": f"/nfs/{name}", "projects": ["demo"], "writable": True}
        for name in ("home", "share")
    }
    cluster.change("region", "volumes", **volumes)
    cluster.change("region", "accounts", demo={"user": "carol"})
    try:
        cluster.up()
        make_home(cluster, "demo")
        yield cluster
    finally:
        cluster.end()


@pytest.fixture(scope="module", autouse=True)
def _site(
    guest: Guest, module_nodes: GuestNodes, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    built = tmp_path_factory.mktemp("conda") / "env"
    create = ["micromamba", "create", "--yes", "--quiet", "--channel=conda-forge", "--always-copy"]
    places = [f"--prefix={built}", f"--relocate-prefix={ENVIRONMENT}"]
    subprocess.run([*create, *places, "python=3.12", "pip"], check=True)
    try:
        guest.run("mkdir -p /srv/export/home/carol")
        guest.put_directory("/srv/export/home/carol/env", built)
        guest.run(SERVE)
        for uid_base in ("60000", "62000"):
            module_nodes.join(
                Launch.ROOT_UNIT,
                environment={"INTERTIE_AGENT_UID_BASE": uid_base},
                options="--allow-accounts /nfs",
            )
        yield
    finally:
        guest.run(UNDO, check=False)


async def test_a_conda_environment_runs_from_a_home_that_root_cannot_enter(
    guest: Guest, user: User
) -> None:
    assert "Permission denied" in guest.output("ls /nfs/home/carol 2>&1 || true")

    task = await user.submit("", command=(f"{ENVIRONMENT}/bin/pip", "--version"), data=(HOME,))

    assert f"from {ENVIRONMENT}/lib/python3.12" in await output(user, task, TIMEOUT_S)


async def test_files_belong_to_the_account_and_its_groups(guest: Guest, user: User) -> None:
    script = "touch ~/new /nfs/share/new; cat /nfs/home/dave/note 2>&1 || true"
    task = await user.submit(script, data=(HOME, SHARE))
    assert "Permission denied" in await output(user, task, TIMEOUT_S)
    owners = guest.output("stat --format=%U:%G /srv/export/home/carol/new /srv/export/share/new")
    assert owners.split() == ["carol:carol", "carol:vision"]

    task = await user.submit("", command=("/nfs/share/id", "-Gn"), data=(SHARE,))
    assert await output(user, task, TIMEOUT_S) == "carol vision"


async def test_the_ranks_of_a_gang_share_their_directories_and_the_home(user: User) -> None:
    script = """
        cd $INTERTIE_CHECKPOINT_DIR
        id -un > rank-$INTERTIE_NODE_RANK; touch ~/rank-$INTERTIE_NODE_RANK
        until [ -s rank-1 ]; do sleep 1; done
        cat rank-1; stat --format=%U ~/rank-0
    """
    task = await user.submit(script, data=(HOME,), gang=Gang(nodes=2))

    assert (await output(user, task, TIMEOUT_S)).split() == ["carol", "carol"]
