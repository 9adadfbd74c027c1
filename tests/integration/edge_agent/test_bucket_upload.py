"""One sandboxed helper uploads a whole snapshot to a real S3 server."""

import os
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import pytest

from edge_agent.run_files.checkpoints.bucket import snapshot_location, upload_snapshot
from edge_agent.run_files.checkpoints.pins import PinnedFiles, Spool
from edge_agent.run_files.transfer.transfers import Transfers
from intertie.base.values import changed
from intertie.model.spec import FileRef
from intertie.tree.packer import Listed, Packer, plan_tree
from intertie.tree.paths import ParentCache
from intertie.tree.reader import RefusedError, portable_mtime
from tests.support.edge_agent import TASK
from tests.support.fakes.region_server import start_command
from tests.support.s3_server import S3Server
from tests.support.software_node import software_node


@pytest.mark.heavy
async def test_an_overwritten_file_is_streamed_from_its_pin(tmp_path: Path) -> None:
    content = os.urandom(160 << 20)
    file = tmp_path / "last.pt"
    file.write_bytes(content)
    entry = FileRef(path=file.name, size=len(content), mtime_ns=portable_mtime(file.stat()))
    pins = PinnedFiles(root=tmp_path, spool=Spool(tmp_path), copies_all=True)
    (tmp_path / "s3").mkdir()
    with closing(pins), S3Server(tmp_path / "s3") as s3, software_node() as node:
        with ParentCache(tmp_path) as parents:
            pins.pin(parents, entry, None, Mock())
        file.write_bytes(b"overwritten")
        command = changed(start_command(TASK, ["true"]), checkpoint_uri=s3.uri("saves"))
        location = snapshot_location(command)
        tree = await Packer(pins).pack(plan_tree([Listed(entry)]), location)
        transfers = Transfers(node.sandbox, Mock(get=AsyncMock(return_value=s3.env)), 10_000)

        with patch.object(node.sandbox, "run_helper", wraps=node.sandbox.run_helper) as helper:
            await upload_snapshot(transfers, command, tree)
        assert helper.call_count == 1
        (part,) = tree.parts
        is_equal = b"".join(s3.get(f"saves/{location}/{each}") for each in part.chunks) == content
        assert is_equal

        # Without the pin, any read fails. What the bucket has is not read.
        pins.close()
        await upload_snapshot(transfers, command, tree)
        with pytest.raises(RefusedError):
            await upload_snapshot(transfers, changed(command, checkpoint_uri=s3.uri("new")), tree)
