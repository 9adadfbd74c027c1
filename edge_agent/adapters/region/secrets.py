"""Fetch the secrets of a run from the region."""

import grpc.aio

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.node_disk.progress import ProgressSink
from intertie.api.federation.v1.secret_service_pb2 import GetRunSecretsRequest
from intertie.base.backoff import Backoff
from intertie.errors import Reason
from intertie.model.run_conditions import ProgressStep, StagingProgress
from serverlib.model.agent_session import StartRun

TIMEOUT_S = 60.0

_PERMANENT = {
    Reason.CONSENT_REQUIRED,
    Reason.INVALID_FIELD,
    Reason.NOT_FOUND,
    Reason.RESIDENCY_VIOLATION,
    Reason.WRONG_STATE,
}


async def fetch_secrets(
    connection: RegionConnection, command: StartRun, progress: ProgressSink
) -> dict[str, str]:
    """Return the values by name. Wait while they are unreachable, because the run was accepted.

    Raises:
        IntertieError: A secret was deleted, may no longer go to this region, or needs consent.
    """
    request = GetRunSecretsRequest(
        task=command.task, run=command.run, for_preparation=command.is_preparation
    )
    backoff = Backoff()
    while True:
        try:
            response = await connection.secret_stub().GetRunSecrets(request, timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            exc = connection.to_error(failure)
            if exc.reason in _PERMANENT:
                raise exc from None
            progress(
                StagingProgress(ProgressStep.WAITING_FOR_REGION, "run.secrets", detail=exc.message)
            )
        else:
            return {each.name: each.value.decode(errors="replace") for each in response.secrets}
        await backoff.wait()
