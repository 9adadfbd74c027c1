"""Read a region's grid intensity and PUE from a file or a URL (docs/tasks/savings.md)."""

import asyncio
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from pathlib import Path

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.system_trust import system_tls_context
from intertie.base.text_input import decode_text
from intertie.model.grid import GridData
from regional.adapters.grid_formats import parse_feed, with_history
from regional.config import GridSection

_MAX_BYTES = 2 << 20
_TIMEOUT_S = 30
_FILE_INTERVAL_MS = 5_000
_URL_INTERVAL_MS = 300_000

_log = logger(__name__)


class GridFeed:
    """Keeps `data` up to date, and passes each change to `publish`. It is None without a source."""

    def __init__(
        self, config: GridSection, clock: Clock, publish: Callable[[GridData], None]
    ) -> None:
        self.data = GridData((), "it has not been read yet") if config.source else None
        self._config = config
        self._clock = clock
        self._publish = publish
        self._is_url = config.source.startswith(("http://", "https://"))
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Read the source now and at each interval."""
        if self._config.source:
            self._task = asyncio.create_task(self._run(), name="grid feed")

    async def stop(self) -> None:
        """Stop reading. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    async def _run(self) -> None:
        interval_ms = _URL_INTERVAL_MS if self._is_url else _FILE_INTERVAL_MS
        while True:
            await self.refresh()
            await asyncio.sleep(interval_ms / 1000)

    async def refresh(self) -> None:
        """Read once. After an outage the values last until they expire; bad content ends them."""
        config = self._config
        old = self.data or GridData()
        try:
            reading = self._download() if self._is_url else asyncio.to_thread(self._read_file)
            content, written_ms = await reading
            if len(content) > _MAX_BYTES:
                raise ValueError(f"it is larger than {_MAX_BYTES >> 20} MiB")
            now_ms = self._clock.now().utc_ms
            points = parse_feed(
                content,
                written_ms=min(written_ms or now_ms, now_ms),
                max_age_ms=config.max_age,
                pue=config.pue,
            )
            data = GridData(with_history(old, points, now_ms))
        except OSError as error:
            data = GridData(old.points, error.strerror or str(error))
        except ValueError as error:
            data = GridData(with_history(old, (), self._clock.now().utc_ms), str(error))
        if data.problem not in ("", old.problem):
            _log.warning("cannot use grid.source", error=data.problem)
        if data != old:
            self.data = data
            self._publish(data)

    def _read_file(self) -> tuple[bytes, int]:
        path = Path(self._config.source)
        with path.open("rb") as file:
            return file.read(_MAX_BYTES + 1), int(path.stat().st_mtime * 1000)

    async def _download(self) -> tuple[bytes, int]:
        import httpx  # Most regions never need it.

        headers = {"accept": "application/json"}
        if (token_file := self._config.token_file) is not None:
            data = await asyncio.to_thread(token_file.read_bytes)
            headers["auth-token"] = decode_text(data, str(token_file), "replace").strip()
        trust = await asyncio.to_thread(system_tls_context)
        content = b""
        try:
            async with (
                asyncio.timeout(_TIMEOUT_S),
                # A redirect could take the token to another host.
                httpx.AsyncClient(verify=trust, follow_redirects=not token_file) as client,
                client.stream("GET", self._config.source, headers=headers, timeout=None) as reply,
            ):
                if not reply.is_success:
                    raise OSError(f"HTTP status {reply.status_code}")
                async for chunk in reply.aiter_bytes():
                    content += chunk
                    if len(content) > _MAX_BYTES:
                        break
        except (httpx.HTTPError, httpx.InvalidURL, TimeoutError) as error:
            # All members see the problem, and other messages can contain the URL or the token.
            detail = str(error) if isinstance(error, httpx.ConnectError) else ""
            raise OSError(f"the request failed: {detail or type(error).__name__}") from None
        modified = reply.headers.get("last-modified")
        return content, int(parsedate_to_datetime(modified).timestamp() * 1000) if modified else 0
