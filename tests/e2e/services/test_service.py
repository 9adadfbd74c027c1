"""A service through the command line: deploy, request, update, a bad update, keys and deletion."""

import json
import re
import subprocess
from pathlib import Path

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually, eventually_sync

SERVICE = """
name: hello
kind: service
run:
  workdir: site
  command: [/usr/bin/python3, -m, http.server, "8123"]
resources: {cpu: 0.2, memory: 128MiB, disk: 64MiB}
service: {port: 8123, readiness: {path: /}}
"""


def call(command: str, key: str) -> str:
    """Run a curl command as `deploy` printed it, and return the body and the status."""
    environment = {"INTERTIE_API_KEY": key, "PATH": "/usr/bin:/bin"}
    command += " -s -m 20 -w ' %{http_code}'"
    return subprocess.run(
        command, shell=True, env=environment, capture_output=True, text=True, check=False
    ).stdout


async def test_deploy_update_and_delete(cluster: RealCluster, user: User, tmp_path: Path) -> None:
    file, page = tmp_path / "service.yaml", tmp_path / "site" / "index.html"
    file.write_text(SERVICE)
    page.parent.mkdir()
    page.write_text("one")
    deployed = cluster.cli("service", "deploy", file, "-v")
    assert deployed.returncode == 0, deployed.stderr
    (key,) = re.findall(r"export INTERTIE_API_KEY=(\S+)", deployed.stdout)
    (curl,) = re.findall(r"curl .*", deployed.stdout)
    assert call(curl, key) == "one 200"

    assert " fixed " in deployed.stdout

    page.write_text("two")
    updated = cluster.cli("service", "deploy", file, "-o", "json")
    assert "key" not in json.loads(updated.stdout), updated.stderr
    eventually_sync(lambda: call(curl, key) == "two 200", what="the second revision")

    crash = "run.command=[/bin/sh, -c, 'echo no such model >&2; exit 3']"
    failed = cluster.cli("service", "deploy", file, "--set", crash)
    assert failed.returncode == 10, failed.stderr
    assert "no such model" in failed.stderr
    assert "Revision 2 is still serving" in failed.stderr
    assert call(curl, key) == "two 200"

    await user.client.revoke_service_key("hello", "default")
    eventually_sync(lambda: call(curl, key).endswith(" 401"), what="the key is refused")
    await user.client.delete_service("hello")

    async def has_stopped() -> bool:
        tasks = user.client.list_tasks('display_name = "hello"')
        return [task.state async for task in tasks] == [TaskState.CANCELLED] * 3

    await eventually(has_stopped, what="all revisions have stopped")
    assert await user.client.list_services() == []

    async def billed_records(*groups: str) -> int:
        signed = await user.client.metering.statement(groups=groups)
        return sum(line["records"] for line in json.loads(signed.statement)["lines"])

    first = json.loads(updated.stdout)["revisions"][0]["task"]
    await eventually(lambda: billed_records(first), what="the first revision is billed")
    assert await billed_records(first.replace("-", "0")) == 0
