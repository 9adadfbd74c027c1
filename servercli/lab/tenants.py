"""A tenant lab: one that Intertie 0.6 has created inside the federation of another lab.

It is an ordinary region there, and lacks the federation's CA. So `server init` cannot give it new
certificates or share its machines, and names the general commands instead.
"""

import asyncio

from intertie.cli.clients import run
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError, Reason, invalid
from intertie.sdk.contexts import VARIABLE, config_path
from intertie.sdk.membership import systemd
from intertie.sdk.membership.config_file import read_config
from intertie.sdk.membership.region_setup import current_hosts
from intertie.sdk.projects import ProjectClient
from servercli.lab.steps import LabSettings

_FEDERATION_TIMEOUT_S = 20
_START_AGAIN = 'See "Start again" in docs/start/lab.md.'


def sharing_commands(region: str) -> str:
    """Return how two regions of one federation share. `region` is the other one."""
    return (
        "Regions of one federation share with the general commands. To lend, list the other "
        "project under `projects` in: intertie pool lend FILE --reason TEXT\n"
        f"To borrow: intertie project trust --add {region}\n"
        'See "A lab inside another lab\'s federation" in docs/operate/run-a-lab.md.'
    )


def old_invitation_error() -> IntertieError:
    """Return the refusal of tokens that are not the value of `--token`."""
    return invalid(
        "TOKEN",
        "`server init` does not create a lab inside another lab's federation, as 0.6 did.",
        remedy="Set up your own lab: intertie server init --host HOST --jurisdiction COUNTRY\n"
        "Then ask the other lab to upgrade, and to run: intertie server init --invite-lab NAME",
    )


def check_certified(lab: LabSettings, host: str) -> None:
    """Raise INVALID_FIELD unless the federation has certified the lab's region for `host`."""
    if not lab.has_joined:
        problem = f"Intertie 0.6 has not finished setting up the lab in {lab.directory}."
        raise invalid("--dir", problem, remedy=_START_AGAIN)
    config = lab.config("region")
    if host in current_hosts(config.parent, read_config(config)["trust_domain"]):
        return
    raise invalid(
        "--host",
        f"the federation has not certified this lab for {host} yet.",
        remedy=_token_remedy(
            f"--role region --region {lab.name} --pre-approved",
            f"--dir {config.parent} --host {host} --jurisdiction {lab.jurisdiction}",
            f"intertie auth context use {lab.name} && {lab.init_command} --host {host}",
        ),
    )


def keep_owner_signed_in(lab: LabSettings) -> None:
    """Install the timer that uses the owner's identity, which expires otherwise."""
    systemd.install_timer(
        systemd.timer_name("renew", lab.name),
        ("--context", lab.name, "project", "show"),
        ("OnCalendar=daily", "Persistent=true"),
        (f"Environment={systemd.quote(f'{VARIABLE}={config_path()}')}",),
    )
    try:
        run(_read_project(lab))
    except TimeoutError:
        print_notice("warning: the federation does not answer, so nobody can submit tasks.")
    except IntertieError as exc:
        remedy = exc.remedy
        if exc.reason in (Reason.CREDENTIAL_INVALID, Reason.CONFIG_INVALID, Reason.BANNED):
            remedy = _token_remedy(
                f"--role client --project {lab.project} --name owner",
                f"--dir {lab.owner} --context {lab.name}",
                lab.init_command,
            )
        print_notice(f"warning: {exc.message} {remedy}")


def _token_remedy(token_options: str, join_options: str, init: str) -> str:
    return (
        "Ask the federation's administrator (in a lab, the context lab-admin) for the result of:\n"
        f"intertie admin token create {token_options} -o name\n"
        f"Then run here:\nintertie join TOKEN {join_options} && {init}"
    )


async def _read_project(lab: LabSettings) -> None:
    async with (
        asyncio.timeout(_FEDERATION_TIMEOUT_S),
        ProjectClient.from_context(lab.name) as client,
    ):
        await client.get(lab.project)
