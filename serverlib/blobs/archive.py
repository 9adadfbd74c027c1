"""The files of an archive, in a local directory or below an S3 prefix.

See docs/billing/retention.md.
"""

import asyncio
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

from intertie.base import lookup
from intertie.errors import Reason, error
from intertie.identity.files import write_private
from intertie.tree.s3 import address_config
from serverlib.store.durable import sync_directory

MAX_TRANSFERS = 16


class Archive:
    """Reads and writes small files by relative path.

    All methods raise STORE_UNAVAILABLE if the directory or the S3 server fails.

    Args:
        url: A directory, or `s3://BUCKET/PREFIX`. S3 is configured by the `AWS_*` variables.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._errors: tuple[type[Exception], ...] = (OSError,)
        self._bucket = None
        if url.startswith("s3://"):
            from obstore.exceptions import BaseError  # Most federations never need it
            from obstore.store import S3Store

            self._errors += (BaseError,)
            self._bucket = S3Store.from_url(
                url,
                config=address_config(url.split("/")[2], os.environ),
                client_options={"allow_http": True},
                retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=10)},
            )

    async def get(self, path: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist."""
        async with self._slots:
            with self._translating_errors(path):
                try:
                    if self._bucket is None:
                        return await asyncio.to_thread(Path(self.url, path).read_bytes)
                    return bytes(await (await self._bucket.get_async(path)).bytes_async())
                except FileNotFoundError:
                    return None

    async def put(self, files: Iterable[tuple[str, bytes]]) -> None:
        """Write each (path, content) atomically and durably, and check it by reading it back."""
        writes = [self._put(path, data) for path, data in files]
        for result in await asyncio.gather(*writes, return_exceptions=True):
            if result is not None:
                raise result

    async def _put(self, path: str, data: bytes) -> None:
        async with self._slots:
            with self._translating_errors(path):
                if self._bucket is None:
                    # The local store of obstore does not call fsync.
                    await asyncio.to_thread(_write_durably, Path(self.url, path), data)
                else:
                    await self._bucket.put_async(path, data)
        with self._translating_errors(path):
            if await self.get(path) != data:
                raise OSError("the file differs from what was just written")

    @contextmanager
    def _translating_errors(self, path: str) -> Iterator[None]:
        try:
            yield
        except self._errors as exc:
            raise error(
                Reason.STORE_UNAVAILABLE,
                f"The archive failed at {path}: " + str(exc).partition("\n")[0],
                remedy="Check archive.url of the federation and, for S3, its AWS_* variables.",
            ) from exc


def _write_durably(path: Path, data: bytes) -> None:
    created = [parent for parent in path.parents if not lookup.exists(parent)]
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private(path, data)
    for entry in (path, *created):
        sync_directory(entry.parent)
