"""Make a lab the home of its project, and share machines with other labs.

Each has two sides: the region's lending policy, and the project's settings at the federation.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from intertie.base.values import changed
from intertie.cli.homes import warn_of_interruptions
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import write_private
from intertie.model.lending import Lending
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from intertie.sdk.projects import ProjectClient
from serverlib.cli.lab import policies
from serverlib.cli.lab.steps import LabSettings, project_of_lab


@asynccontextmanager
async def _clients(lab: LabSettings) -> AsyncIterator[tuple[PoolClient, ProjectClient]]:
    async with (
        PoolClient.from_context(lab.name) as pool,
        ProjectClient.from_context(lab.name) as projects,
    ):
        yield pool, projects


async def set_home_once(lab: LabSettings) -> None:
    """Set both sides of the lab's home, unless its project has chosen another home.

    A file marks each side as done, so that a later run does not undo the owner's changes.
    """
    chosen = lab.directory / "home-chosen"
    accepted = lab.directory / "home-accepted"
    if accepted.exists():
        return
    async with _clients(lab) as (pool, projects):
        project = await projects.get(lab.project)
        if not (chosen.exists() or project.home):
            project = await projects.set_home(
                lab.project, lab.name, on_disconnect=project.on_disconnect, reason="server init"
            )
        write_private(chosen, b"")
        if project.home == lab.name:
            policy = await pool.get_lending_policy()
            homes = tuple(dict.fromkeys((*policy.home_projects, lab.project)))
            await _update_lending(pool, policy, changed(policy, home_projects=homes), "server init")
            print_lines([f"{lab.name} is the home of {lab.project}: its tasks go before guests"])
        write_private(accepted, b"")


async def start_sharing(lab: LabSettings, other: str) -> None:
    """Lend to the project of the lab `other`, and trust its region. Raises NOT_FOUND."""
    guest = project_of_lab(other)
    reason = f"share with {other}"
    async with _clients(lab) as (pool, projects):
        region = await Client(projects.connection).get_region(other)
        current = await pool.get_lending_policy()
        policy = policies.lending_with(current, guest)
        await _update_lending(pool, current, policy, reason)
        trust = (await projects.get(lab.project)).trust
        await projects.set_trust(lab.project, policies.trust_with(trust, other), reason=reason)
    print_lines(
        [
            f"{guest} may use the machines of {lab.name} as a guest",
            f"{lab.project} trusts {other}, whose operator can read the tasks that run there",
        ]
    )
    terms = region.summary.lending if region.summary else None
    if terms is not None and terms.projects and lab.project not in terms.projects:
        print_lines([f"next, on the head of {other}: intertie server init --share-with {lab.name}"])
    if not policy.lends or policy.cap(guest) is not None:
        print_notice(f"notice: your policy still limits {guest}. See: intertie pool lending")
    warn_of_interruptions(lab.project, region)


async def stop_sharing(lab: LabSettings, other: str) -> None:
    """Undo `start_sharing`, without stopping a run.

    Raises:
        IntertieError: WRONG_STATE if the lab has runs in `other`. The lending has then ended.
    """
    guest = project_of_lab(other)
    reason = f"stop sharing with {other}"
    async with _clients(lab) as (pool, projects):
        await Client(projects.connection).get_region(other)  # A misspelt name must not succeed.
        trust = policies.trust_without((await projects.get(lab.project)).trust, other, lab.name)
        current = await pool.get_lending_policy()
        policy = policies.lending_without(current, guest, lab.project)
        await _update_lending(pool, current, policy, reason)
        print_lines([f"{lab.name} admits no new tasks of {guest}; those that run may finish"])
        try:
            await projects.set_trust(lab.project, trust, reason=reason)
        except IntertieError as exc:
            if exc.reason is not Reason.WRONG_STATE:
                raise
            raise error(
                Reason.WRONG_STATE,
                f"{lab.project} still trusts {other}. {exc.message}",
                remedy="Repeat the command when they have ended, or run: "
                f"intertie project trust --regions {','.join(trust.regions)} --stop-runs",
            ) from None
    print_lines([f"{lab.project} no longer trusts {other}"])


async def _update_lending(pool: PoolClient, current: Lending, new: Lending, reason: str) -> None:
    if new != current:
        await pool.set_lending_policy(new, reason, str(current.revision))
