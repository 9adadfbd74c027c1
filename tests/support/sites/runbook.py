"""Run the commands of a section of the documentation on hosts of the test bed."""

import re
import shlex
import textwrap

from tests.support.sites.deployment import Deployment
from tests.support.sites.host import HOME, Host
from tests.support.sites.packages import install_package
from tests.support.tutorial import ROOT
from tests.support.waiting import eventually_sync

LONG = """\
name: long
run: {command: ["sleep", "3600"]}
resources: {cpu: 0.1, memory: 64MiB, disk: 64MiB}
"""
_COMMAND = re.compile(r"^\S.*<<END\n(?:.*\n)*?END$|^\S.*(?:\n +.*|\ndone$)*", re.MULTILINE)
"""A line with its here-document, or with the indented lines that continue it."""
_SERVER_PORTS = {
    "federation serve": (7443,),
    "region serve": (7171, 7172),
}


def code_blocks(page: str, heading: str) -> list[str]:
    """Return the `sh` blocks between a heading of a page in docs/ and the next heading."""
    section = _section(page, heading)
    blocks = re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)
    assert blocks, f"{page} has no commands under {heading}"
    return [textwrap.dedent(block) for block in blocks]


def follow(deployment: Deployment, block: str) -> str:
    """Run the commands of a block, and return their output.

    A comment `# on HOST` selects the host. A line `NAME=$(COMMAND)` sets a variable for all hosts,
    as if the reader had copied the value. The hosts have no systemd, so `systemctl restart`
    restarts the host's service.
    """
    hosts = {
        host.dns_name: host for host in (deployment.federation, deployment.region, deployment.node)
    }
    hosts["a laptop"] = deployment.laptop
    host, variables, output = None, "", ""
    for line in block.splitlines():
        if line.startswith("# on "):
            host = hosts[line.removeprefix("# on ")]
        assert host is not None, f"the block does not name its host:\n{block}"
        if line.startswith("systemctl restart "):
            host.service.restart()
        elif assignment := re.fullmatch(r"(\w+)=\$\((.*)\)", line):
            variables += f"{assignment[1]}={shlex.quote(host.run(assignment[2]).strip())}\n"
        elif not line.startswith("#"):
            output += host.run(variables + line)
    return output


def follow_section(host: Host, page: str, heading: str, **placeholders: str) -> str:
    """Apply the code blocks between a heading of a page in docs/ and the next heading.

    Commands run in the host's home, and one that runs a server in the foreground becomes
    `host.service`. A `toml` block is added to `fed/config.toml`: a table at the end, and other
    settings at the top.

    Returns:
        The standard output of the commands.
    """
    section = _section(page, heading)
    for placeholder, value in placeholders.items():
        section = section.replace(placeholder, value)
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    assert blocks, f"{page} has no code under {heading}"
    output = ""
    for language, body in blocks:
        if language == "toml":
            old = host.path("fed/config.toml").read_text(encoding="utf-8")
            host.write("fed/config.toml", old + body if body.startswith("[") else body + old)
        else:
            output += "".join(_run(host, command) for command in _COMMAND.findall(body))
    return output


def _section(page: str, heading: str) -> str:
    text = (ROOT / "docs" / page).read_text(encoding="utf-8").replace("/srv", HOME)
    return re.split(r"\n##+ ", text.partition(f"# {heading}\n")[2])[0]


def _run(host: Host, command: str) -> str:
    if command.startswith("apt-get install -y "):
        install_package(host, command.split()[-1])
        return ""
    for words, ports in _SERVER_PORTS.items():
        if words in command and "--systemd" not in command:
            host.service = host.start(command)
            host.service.wait_for_ports(*ports)
            return ""
    return host.run(command)


def mount_shared_disk(*hosts: Host) -> None:
    """Give hosts the same /mnt, as a file server would."""
    for host in hosts:
        disk = host.site.bed.directory / "shared-disk"
        host.run(f"mkdir -p {disk} && mount --bind {disk} /mnt")


def wait_until_prints(host: Host, command: str, text: str) -> None:
    """Repeat a command until it succeeds and prints a text."""

    def check() -> bool:
        output = host.run(command)
        assert text in output, output
        return True

    eventually_sync(check, 120, 1, what=command)
