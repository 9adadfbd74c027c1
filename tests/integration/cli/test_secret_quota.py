"""The federation limits the total size of a project's `submit --secret` values."""

import pytest

from intertie.errors import IntertieError, Reason
from intertie.model import secrets
from intertie.model.spec import RunSpec, TaskSpec
from tests.support.cli_harness import CliHarness


async def test_each_project_has_its_own_limit(
    harness: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(secrets, "MAX_SUBMITTED_BYTES", 2 * secrets.MIN_COST_BYTES)
    spec = TaskSpec(run=RunSpec(command=("true",)))
    async with harness.client() as client, harness.client("project/demo2/bob") as other:
        for each in (other, client):
            await each.attach_secrets(spec, {"A": "a", "B": "b"})
        with pytest.raises(IntertieError) as refused:
            await client.attach_secrets(spec, {"A": "a"})
        assert refused.value.reason is Reason.QUOTA_EXCEEDED
        await client.set_secret("A", "a")
