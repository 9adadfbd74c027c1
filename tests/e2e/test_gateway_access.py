"""Who may call a region's gateway, and how a client verifies that it reached that region."""

import pytest

from intertie.api.federation.v1.task_service_pb2 import GetTaskRequest, ReadTaskLogsRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.devcluster.layout import REGION
from intertie.errors import IntertieError, Reason
from intertie.model.gateway import Scope
from tests.support.cluster import User


async def test_a_capability_permits_only_its_task_and_scope(user: User) -> None:
    tasks = [await user.submit("true") for _ in range(2)]
    name, other = [str((await user.wait(task)).name) for task in tasks]
    connection = user.client.connection

    async def refusal(scope: Scope, resource: str, read: str) -> str:
        gateway = connection.gateway(REGION, scope, resource)
        with pytest.raises(IntertieError) as raised:
            await anext(
                gateway.stream(TaskServiceStub, "ReadTaskLogs", ReadTaskLogsRequest(name=read))
            )
        assert raised.value.reason is Reason.PERMISSION_DENIED, raised.value
        return raised.value.message

    assert f"is for {name}" in await refusal(Scope.TASK, name, other)
    assert "scope upload" in await refusal(Scope.UPLOAD, "projects/demo", name)
    assert "limited to projects/demo" in await refusal(Scope.UPLOAD, "projects/other", name)
    with pytest.raises(IntertieError, match="may not call"):
        await connection.gateway(REGION, Scope.TASK, name).unary(
            TaskServiceStub, "GetTask", GetTaskRequest(name=name)
        )
