"""`task fence` warns every user, and only an administrator may name another user's task."""

from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.cli.tasks import recovery
from intertie.identity.spiffe import Role
from tests.support.federation import CoreHarness


@pytest.mark.parametrize("role", [Role.PROJECT, Role.ADMIN])
def test_only_an_administrators_attestation_skips_the_question(
    role: Role, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = AsyncMock()
    client.connection.identity.current.identity.role = role
    client.connection.is_in_run = False
    find_task = AsyncMock()
    find_task.return_value = client.fence_run.return_value = CoreHarness().run_task()
    monkeypatch.setattr(recovery, "find_task", find_task)
    monkeypatch.setattr(recovery, "open_client", lambda *_: client)

    result = CliRunner().invoke(app, ["task", "fence", "train", "--attest", "the site is down"])

    is_admin = role is Role.ADMIN
    find_task.assert_awaited_once_with(client, "train", any_user=is_admin, must_be_unique=is_admin)
    assert client.fence_run.called == is_admin
    assert ("runs twice" in result.output) != is_admin
