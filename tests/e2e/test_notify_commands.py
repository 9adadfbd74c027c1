"""`task notify`, with a task that really fails."""

import asyncio

import pytest

from tests.support.cluster import connect, make_cluster
from tests.support.inboxes import open_inboxes
from tests.support.waiting import eventually


@pytest.mark.heavy
async def test_a_user_sets_a_target_and_hears_of_a_failure() -> None:
    cluster = make_cluster(agents=1)

    async def notify(*arguments: str) -> str:
        result = await asyncio.to_thread(cluster.cli, "task", "notify", *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    async def fail_with(url: str, inbox: list[str]) -> None:
        await notify("set", url)
        await user.submit("echo canary >&2; exit 3", name="train")
        await eventually(lambda: len(inbox) > 1)
        assert "Task train ended as FAILED, USER, exit code 3" in inbox[1]
        assert "canary" not in inbox[1]

    try:
        async with open_inboxes() as inboxes:
            cluster.change(
                "federation", "notifications", internal_hosts=[inboxes.smtp, inboxes.http]
            )
            await asyncio.to_thread(cluster.up)
            async with connect(cluster) as user:
                await fail_with(f"mailto://{inboxes.smtp}?from=ann@example.org", inboxes.mails)
                await fail_with(f"json://{inboxes.http}/hook", inboxes.posts)
            assert f"json://{inboxes.http}" in await notify("show")
            assert "json://" not in await notify("delete")
    finally:
        cluster.end()
