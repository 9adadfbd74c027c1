"""A task that a run has submitted does not take over a name that a person has given."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

from federation.server.task.filters import parse_filter
from intertie.base.values import changed
from intertie.model.spec import Kind, ServiceSpec
from intertie.model.task import Lineage, Task
from intertie.sdk.calls.names import find_task
from tests.support.federation import PROJECT, CoreHarness, make_spec


async def chosen_for(user: str, *newest_first: Task) -> Task:
    async def list_tasks(query: str, limit: int) -> AsyncIterator[Task]:
        for task in list(filter(parse_filter(query).matches, newest_first))[:limit]:
            yield task

    connection = SimpleNamespace(user=user, own_task="")
    client: Any = SimpleNamespace(connection=connection, project=PROJECT, list_tasks=list_tasks)
    return await find_task(client, "model", any_user=True)


async def test_a_descendant_misleads_no_colleague_and_hides_no_service() -> None:
    spec = make_spec(name="model")
    direct = changed(CoreHarness().submit(spec), user="ann")
    descendant = changed(direct, id="newer", lineage=Lineage(ancestors=("lab",), root="lab"))
    assert await chosen_for("bob", descendant, direct) == direct
    of_bob = changed(direct, user="bob")
    assert await chosen_for("ann", of_bob, descendant) == descendant
    service = changed(of_bob, spec=changed(spec, kind=Kind.SERVICE, service=ServiceSpec()))
    assert await chosen_for("ann", descendant, service) == service
