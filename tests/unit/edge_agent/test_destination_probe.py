"""The write test of an S3 destination, with credentials that are limited to a prefix."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from edge_agent.node_disk.steps import Prepared
from edge_agent.run_files.inputs.data_step import InputStep
from edge_agent.run_files.transfer.jobs import PutObjects
from intertie.errors import CallerError, Reason, error
from intertie.model.spec import OutputSpec


@pytest.mark.parametrize("uri", ["s3://b/run", "s3://b/run/", "s3://b/run/file", "s3://b/other"])
async def test_only_the_destination_must_be_writable(uri: str) -> None:
    async def put(_command: object, _field: str, job: PutObjects) -> None:
        if not job.objects[0].uri.startswith("s3://b/run/"):
            raise error(Reason.PERMISSION_DENIED, "the server answered 403.")

    step = InputStep(Mock(), Mock(), Mock(), Mock(run=put), Mock(), Mock(), Mock())
    exports = [OutputSpec(path="adapter", uri=uri)]
    command = Mock(exports=exports, checkpoint_uri="", data=(), model_weights=())
    command.is_preparation = False
    command.execution.env = {}
    with pytest.raises(CallerError, match="403") if "other" in uri else nullcontext():
        await step.prepare(Mock(command=command), Prepared())
