"""Both sides set a home, with the commands that the other side is shown."""

import asyncio
import json
import re
from pathlib import Path

import pytest

from intertie.sdk.projects import ProjectClient
from tests.e2e.test_copies import EAST, WEST, cli, federation
from tests.e2e.test_trusted_regions import refused
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


async def test_a_home_needs_both_sides_and_survives_a_policy_file(tmp_path: Path) -> None:
    async with federation(WEST, EAST) as (cluster, user):
        project = user.client.project
        manager = ("--context", "dev-admin")
        update = (*manager, "project", "update", project)

        async def printed(*arguments: str) -> str:
            result = await asyncio.to_thread(cluster.cli, *arguments)
            assert result.returncode == 0, result.stderr
            return " ".join((result.stdout + result.stderr).split())

        async def wait_for(state: str) -> None:
            async def has_state() -> bool:
                return [h.state for h in (await user.client.get_region("west")).homes] == [state]

            await eventually(has_state, what=state)

        await user.wait_until(await user.submit("true"), lambda task: task.is_final, "the end")
        await cli(cluster, *manager, "project", "trust", project, "--regions", "east")
        assert "the nearest is west" in await refused(cluster, *update, "--home", "wst")
        remedy = (await refused(cluster, *update, "--home", "west")).partition("run: intertie ")[2]
        assert "can be interrupted there" in await printed(*manager, *remedy.split()[:5])

        shown = await printed(*update, "--home", "west", "--on-disconnect", "stay")
        assert "NEEDS_OPERATOR" in await printed("pool", "lending")
        (command,) = re.findall("intertie (pool lend .* --reason home)", shown)
        assert "must also agree" not in await printed(*command.split())
        await wait_for("AGREED")
        assert "AGREED" in await printed("project", "show")
        assert "can be stopped for work at home" in await printed("region", "show", "west")
        assert "SetProjectHome" in await printed(*manager, "admin", "audit", "list", "-o", "json")

        await cli(cluster, *manager, "project", "trust", project, "--regions", "west")
        task = await user.submit("true")
        await user.wait_until(task, lambda task: task.is_final, "the end")
        assert "role home" in await printed("task", "show", task.id)
        assert " home" in await printed("pool", "run", "list")

        file = tmp_path / "lending.yaml"
        lend = ("pool", "lend", str(file), "--reason", "test")
        file.write_text("protect_guests: true")
        policy = json.loads((await asyncio.to_thread(cluster.cli, *lend, "-o", "json")).stdout)
        assert (policy["home_projects"], policy["protect_guests"]) == ([project], True)

        shown = await printed(*update, "--home", "none")
        assert (await ProjectClient(user.client.connection).get(project)).on_disconnect == "stay"
        (command,) = re.findall("intertie (project update .* --home west)", shown)
        await cli(cluster, *manager, *command.split())
        file.write_text("home_projects: []")
        await cli(cluster, *lend)
        await wait_for("NEEDS_OPERATOR")
        await cli(cluster, *manager, "project", "trust", project, "--regions", "east")
        await wait_for("UNTRUSTED")
