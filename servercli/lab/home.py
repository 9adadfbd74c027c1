"""Make a lab the home of its project: in the region's lending policy, and at the federation."""

from intertie.base import lookup
from intertie.base.values import changed
from intertie.cli.printing import print_lines
from intertie.identity.files import write_private
from intertie.sdk.pool import PoolClient
from intertie.sdk.projects import ProjectClient
from servercli.lab.steps import LabSettings


async def set_home_once(lab: LabSettings) -> None:
    """Set both sides of the lab's home, unless its project has chosen another home.

    A file marks each side as done, so that a later run does not undo the owner's changes.
    """
    chosen = lab.directory / "home-chosen"
    accepted = lab.directory / "home-accepted"
    if lookup.exists(accepted):
        return
    async with (
        PoolClient.from_context(lab.name) as pool,
        ProjectClient.from_context(lab.name) as projects,
    ):
        project = await projects.get(lab.project)
        if not (lookup.exists(chosen) or project.home):
            project = await projects.set_home(
                lab.project, lab.name, on_disconnect=project.on_disconnect, reason="server init"
            )
        write_private(chosen, b"")
        if project.home == lab.name:
            policy = await pool.get_lending_policy()
            if lab.project not in policy.home_projects:
                agreed = changed(policy, home_projects=(*policy.home_projects, lab.project))
                await pool.set_lending_policy(agreed, "server init", str(policy.revision))
            print_lines([f"{lab.name} is the home of {lab.project}: its tasks go before guests"])
        write_private(accepted, b"")
