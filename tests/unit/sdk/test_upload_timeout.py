"""An upload times out only when it makes no progress, and then resumes. It names its residency."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.base.clock import SystemClock
from intertie.model.spec import FileRef
from intertie.sdk.calls import upload
from intertie.sdk.connection import Timeouts


async def test_a_stalled_upload_resumes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upload, "IDLE_TIMEOUT_S", 0.5)
    content, received = bytes(3 * upload.CHUNK), bytearray()
    ref = FileRef(path="model", sha256="ab" * 32, size=len(content))

    async def stat(*_: object) -> pb.StatBlobsResponse:
        known = pb.BlobStat(sha256=ref.sha256, size_bytes=len(received))
        return pb.StatBlobsResponse(blobs=[known])

    async def send(
        _stub: object, _method: str, requests: AsyncIterator[pb.UploadBlobRequest], _: None
    ) -> None:
        async for request in requests:
            received.extend(request.data)
            if request.data and len(received) == upload.CHUNK:
                await asyncio.Event().wait()

    connection = Mock(unary=stat, send=send, clock=SystemClock(), timeouts=Timeouts())
    await upload.Uploader(connection).upload({ref: content})
    assert received == content
