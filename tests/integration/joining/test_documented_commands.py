"""Run the commands of "First federation on three hosts" in docs/operate/joining.md.

All hosts become localhost with free ports, and each gets its own home directory. The services run
as real processes.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from devcluster.cluster import supervisor_pids
from devcluster.ports import free_ports
from serverlib.setup.selftest import host_problems

PAGE = Path(__file__).parents[3] / "docs" / "operate" / "joining.md"
PORTS = ("7443", "7444", "7171", "7172", "7173", "7174")
COMMAND_S = 60
FIRST_UID = 190_000
"""Not the default, because two agents on a machine must not share user IDs."""


@dataclass(frozen=True)
class Step:
    """One step on a host: a command to run or a file to write."""

    host: str
    command: str = ""
    file: str = ""
    text: str = ""


def steps() -> Iterator[Step]:
    """Yield the steps of the page in order."""
    section = PAGE.read_text().partition("## First federation on three hosts")[2]
    section = section.partition("\n## ")[0]
    for part in section.split("\n### On ")[1:]:
        host = part.partition(":")[0]
        for kind, body in re.findall(r"```(\w+)\n(.*?)```", part, re.DOTALL):
            if kind == "console":
                commands = [line[2:] for line in body.splitlines() if line.startswith("$ ")]
                yield from (Step(host, command=command) for command in commands)
            else:
                name = body.partition("\n")[0].removeprefix("# ")
                yield Step(host, file=name, text=body)


@dataclass
class Hosts:
    """Simulates the hosts of the page as directories."""

    root: Path
    ports: dict[str, str]
    agent_settings: dict[str, str]
    token: str = "none yet"
    services: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def here(self, text: str) -> str:
        """Replace the hosts, ports and token of the page with local values."""
        for port, free in self.ports.items():
            text = text.replace(f":{port}", f":{free}")
        # The page omits the ports, because it uses the defaults.
        if "federation init" in text:
            members, joiners = self.ports["7443"], self.ports["7444"]
            text += f" --listen 0.0.0.0:{members} --join-listen 0.0.0.0:{joiners}"
        elif "--jurisdiction" in text:
            agents, joiners = self.ports["7171"], self.ports["7172"]
            text += f" --listen 0.0.0.0:{agents} --join-listen 0.0.0.0:{joiners}"
        text = re.sub(r"(fed|eu|n1)\.example\.net", "localhost", text)
        return text.replace("0.0.0.0:", "127.0.0.1:").replace("TOKEN", self.token)

    def directory(self, host: str) -> Path:
        path = self.root / host.partition(".")[0].replace(" ", "-")
        path.mkdir(exist_ok=True)
        return path

    def do(self, step: Step) -> None:
        if step.file:
            (self.directory(step.host) / step.file).write_text(self.here(step.text))
        elif " serve " in step.command:
            self._serve(step)
        else:
            self._run(step)

    def _run(self, step: Step) -> None:
        command = self.here(step.command)
        done = subprocess.run(
            ["/bin/sh", "-c", command],
            cwd=self.directory(step.host),
            env=self._environment(step.host),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        if "token create" in command:
            self.token = done.stdout.strip()

    def _serve(self, step: Step) -> None:
        command = self.here(step.command)
        log = (self.directory(step.host) / "log").open("wb")
        service = subprocess.Popen(
            ["/bin/sh", "-c", f"exec {command}"],
            cwd=self.directory(step.host),
            env=self._environment(step.host),
            stdout=subprocess.PIPE,
            stderr=log,
        )
        self.services.append(service)
        assert service.stdout is not None
        assert service.stdout.readline(), f"{command} ended\n{Path(log.name).read_text()}"
        log.close()

    def _environment(self, host: str) -> dict[str, str]:
        kept = {k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_")}
        path = f"{Path(sys.executable).parent}:{kept['PATH']}"
        return kept | self.agent_settings | {"HOME": str(self.directory(host)), "PATH": path}

    def end(self) -> None:
        supervisors = supervisor_pids(self.root / "n1" / "node" / "state")
        for service in reversed(self.services):
            service.send_signal(signal.SIGTERM)
            try:
                service.wait(10)
            except subprocess.TimeoutExpired:
                service.kill()
                service.wait()
            if service.stdout is not None:
                service.stdout.close()
        for pid in supervisors:
            os.kill(pid, signal.SIGTERM)
        shutil.rmtree(self.root, ignore_errors=True)


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    agent = {"INTERTIE_AGENT_UID_BASE": str(FIRST_UID), "INTERTIE_AGENT_TASK__CGROUP": "none"}
    agent["INTERTIE_AGENT_SANDBOX__VETH"] = "false"
    if host_problems()["sandbox"]:
        agent["INTERTIE_AGENT_SANDBOX__GUESTS_WITHOUT_SANDBOX"] = "true"
    ports = dict(zip(PORTS, map(str, free_ports(len(PORTS))), strict=True))
    hosts = Hosts(Path(tempfile.mkdtemp(prefix="three-")), ports, agent)
    yield hosts
    hosts.end()


@pytest.mark.timeout(300)
@pytest.mark.heavy
def test_documented_commands_work_in_order(hosts: Hosts) -> None:
    done = list(steps())
    assert len(done) > 15
    for step in done:
        hosts.do(step)
    # The federation is outside this area, so the task runs only if the region has a gateway.
    hello = next(step for step in done if step.file == "hello.yaml")
    text = hello.text.replace("name: hello", "name: local") + "residency: {within: [DE/DE-HE/fra1]}"
    hosts.do(Step(hello.host, file="local.yaml", text=text))
    hosts.do(Step(hello.host, command="intertie submit local.yaml --wait"))
    for origin in ("here", "eu"):
        text = hello.text.replace("name: hello", f"name: near-{origin}")
        text += f"latency: {{origin: {origin}, max_rtt: 2s}}"
        hosts.do(Step(hello.host, file="near.yaml", text=text))
        hosts.do(Step(hello.host, command="intertie submit near.yaml --wait"))
