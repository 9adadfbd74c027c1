"""Upgrade a host with all three services, under a real systemd in namespaces."""

import json
import platform

from tests.integration.joining import test_systemd
from tests.integration.joining.test_systemd import Host
from tests.support.guest.bundle import built_bundle
from tests.support.waiting import eventually_sync

host = test_systemd.host

UNITS = ("intertie-federation-fed-1", "intertie-regional-eu", "intertie-agent-n1")
SETUP = """
place='--host localhost --jurisdiction DE --systemd'
token() { intertie --retry-timeout=90s "$@" -o name; }
intertie server federation init $place --currency EUR --dir federation
region=$(token admin token create --role region --region eu --pre-approved)
intertie join $region --endpoint localhost:7444 $place --dir eu --lend 100% --free
node=$(token admin token create --role node)
intertie join $node --endpoint localhost:7172 --node n1 --dir n1 --systemd
client=$(token --context root admin token create --role client --project vision --name ann)
intertie join $client --endpoint localhost:7444
"""
# test_bundle.py unpacks real archives. These only name a linked copy, which is much faster.
OTHER_VERSIONS = """
mkdir -p intertie/versions
for name in bad good; do
    cp -al "$(readlink -f 'my tools/bin/..')" "my tools/versions/$name"
    ln -s "$PWD/my tools/versions/$name" intertie/versions/
    tar -czf $name.tar.gz intertie/versions/$name
done
rm 'my tools'/versions/bad/lib/*/site-packages/edge_agent/app.py
"""
INTERRUPT = """
intertie server upgrade bad.tar.gz 2>&1 &
until readlink /proc/$(systemctl show --value -p MainPID {unit})/exe | grep -q /bad/; do
    kill -0 $!; sleep 0.1
done
kill -{signal} $!; ! wait $!
"""
TASK = """
run: {command: [sh, -c, "command -v python3; until [ -e done ]; do sleep 1; done; python3 -c ''"]}
resources: {cpu: 0.1, memory: 128MiB, disk: 64MiB}
"""


def test_a_task_survives_failed_interrupted_and_successful_upgrades(host: Host) -> None:
    def shell(script: str) -> str:
        return host.run("sh", "-ec", f'PATH="$PWD/my tools/bin:$PATH"\n{script}')

    def serving_version(unit: str) -> str:
        assert shell(f"systemctl show --value -p StatusText {unit}") == "serving"
        return shell(f"readlink /proc/{host.main_pid(unit)}/exe").split("/")[-3]

    def start_task() -> tuple[str, str]:
        task = shell("intertie submit task.yaml -o name")
        python = eventually_sync(lambda: shell(f"intertie task logs {task}"), 180, 2)
        return task, python.split("/")[-3]

    shell(f"tar -xf '{built_bundle(platform.machine())}'; mv intertie 'my tools'")
    shell(SETUP + OTHER_VERSIONS)
    (host.home / "task.yaml").write_text(TASK)
    task, old = start_task()

    failure = "! intertie server upgrade bad.tar.gz 2>&1"
    for script in (failure, INTERRUPT.format(unit=UNITS[0], signal="HUP")):
        assert "The old version is running again" in shell(script)
        assert set(map(serving_version, UNITS)) == {old}

    shell(INTERRUPT.format(unit=UNITS[2], signal="KILL"))
    eventually_sync(lambda: serving_version(UNITS[2]) == old, 120, 1, what="the old agent")

    shell("intertie server upgrade good.tar.gz")
    assert set(map(serving_version, UNITS)) == {"good"}
    assert shell("readlink 'my tools/bin'") == "versions/good/bin"
    assert start_task()[1] == "good"
    shell(f"intertie task exec {task} -- touch done || true; intertie task wait {task}")
    ended = json.loads(shell(f"intertie task show {task} -o json"))
    assert (ended["state"], len(ended["runs"])) == ("TASK_STATE_SUCCEEDED", 1)
