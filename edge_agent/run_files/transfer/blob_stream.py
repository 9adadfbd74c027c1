"""Stream blobs to the transfer helper, over a socket that is its standard input.

The agent first sends the job as one line. The helper then sends the index of each blob that it
needs, and the agent answers with the bytes. So a blob that the bucket already has is never read.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence

from edge_agent.run_files.transfer.jobs import BLOB_INDEX_BYTES
from intertie.base.background import cancel_and_wait
from intertie.tree.reader import RefusedError
from intertie.tree.sources import BlobContent


async def run_with_blobs[T](
    run_helper: Callable[[socket.socket], Awaitable[T]],
    request: bytes,
    blobs: Sequence[BlobContent],
) -> T:
    """Run a helper with its end of the socket, and serve it until it exits.

    Raises:
        RefusedError: A file has changed. Other errors of reads and of `run_helper` also pass.
    """
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        serving = asyncio.create_task(_serve(ours, request, blobs))
        helper = asyncio.ensure_future(run_helper(theirs))
        try:
            await asyncio.wait((serving, helper), return_when=asyncio.FIRST_COMPLETED)
            if serving.done():
                serving.result()
            return await helper
        finally:
            await cancel_and_wait(serving, helper)


async def _serve(channel: socket.socket, request: bytes, blobs: Sequence[BlobContent]) -> None:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(channel, request + b"\n")
    while wanted := await loop.sock_recv(channel, BLOB_INDEX_BYTES):
        index = int.from_bytes(wanted)
        if len(wanted) != BLOB_INDEX_BYTES or index >= len(blobs):
            raise OSError("the transfer helper has requested an unknown blob")
        blob = blobs[index]
        data = await asyncio.to_thread(blob.read, 0, blob.size)
        if len(data) != blob.size:
            raise RefusedError("a file changed while it was read")
        await loop.sock_sendall(channel, data)
