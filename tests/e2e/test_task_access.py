"""What another project, an administrator and a region may do with a running task."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from devcluster.layout import JURISDICTION, REGION, TRUST_DOMAIN
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.debug_service_pb2 import DebugRequest, DebugStart
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError
from intertie.model.gateway import Scope
from intertie.model.spec import DataItem, Residency
from intertie.sdk.connection import Connection
from tests.e2e.test_bad_peers import identity
from tests.support.cluster import RealCluster, User


async def send_only(request: DebugRequest) -> AsyncIterator[DebugRequest]:
    """Keep the stream open, because gRPC can lose a refusal that races with another write."""
    yield request
    await asyncio.Event().wait()


async def test_only_the_owner_enters_a_task_and_inputs_do_not_expose_their_producer(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    residency = Residency(within=(JURISDICTION,))
    producer = await user.wait(
        await user.submit("touch $INTERTIE_OUTPUT_DIR/f", residency=residency)
    )
    task = await user.submit("sleep 600", data=(DataItem(name="d", uri=f"task:{producer.id}/f"),))
    await user.wait_running(task)
    name = str(task.name)
    other, admin, region = (
        Connection(replace(user.client.connection.endpoint, identity=identity(cluster, *each)))
        for each in (
            (tmp_path / "other", f"spiffe://{TRUST_DOMAIN}/project/other/eve"),
            (tmp_path / "admin", f"spiffe://{TRUST_DOMAIN}/admin/eve"),
            (tmp_path / "region", f"spiffe://{REGION}.{TRUST_DOMAIN}/scheduler"),
        )
    )

    async def issue(caller: Connection, scope: Scope, resource: str, consumer: str = "") -> Any:
        request = pb.IssueCapabilityRequest(
            name=resource, region=REGION, scope=scope, consumer=consumer
        )
        return await caller.unary(TaskServiceStub, "IssueCapability", request)

    try:
        for caller in (other, admin, region):
            with pytest.raises(IntertieError, match=r"may not|Only project"):
                await issue(caller, Scope.EXEC, name)
            for scope in (Scope.UPLOAD, Scope.SECRETS):
                with pytest.raises(IntertieError):
                    await issue(caller, scope, f"projects/{task.project}")
        entering = (
            DebugStart(exec={"command": ["true"]}),
            DebugStart(port=80),
            DebugStart(ssh={}),
            DebugStart(upload={}),
            DebugStart(download="."),
        )
        for caller, target in ((other, DebugStart(stats={})), *product((other, admin), entering)):
            target.MergeFrom(DebugStart(task=name, run=1))
            start = DebugRequest(start=target)
            with pytest.raises(IntertieError, match=r"limited to projects/other|Only project"):
                await anext(caller.stream(DebugServiceStub, "Debug", send_only(start)))
        for parent, message in ((task.project, "limited to"), ("other", "There is no")):
            delete = pb.DeleteTasksRequest(parent=f"projects/{parent}", tasks=[str(producer.name)])
            with pytest.raises(IntertieError, match=message):
                await other.unary(TaskServiceStub, "DeleteTasks", delete)

        with pytest.raises(IntertieError, match="There is no"):
            await issue(region, Scope.TASK, str(producer.name))
        for resource, has_payload in ((name, True), (str(producer.name), False)):
            envelope = json.loads((await issue(region, Scope.TASK, resource, name)).capability)
            capability = json.loads(base64.b64decode(envelope["payload"]))
            assert bool(capability.get("payload")) is has_payload
    finally:
        for caller in (other, admin, region):
            await caller.close()
