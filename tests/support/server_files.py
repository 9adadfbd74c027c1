"""A federation from `intertie server federation init`, for tests of backups and migration."""

import asyncio
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from federation.config import Config
from intertie.cli.app import app
from intertie.formats.toml_edit import edit_toml
from serverlib.config import load
from serverlib.model.store import Put, ShardCommit
from serverlib.store.open import open_store

SHARD = 3


@dataclass(frozen=True)
class ServerFiles:
    """The directory of a server. Its parent stands for the host, and holds the contexts."""

    directory: Path

    @classmethod
    def create(cls, directory: Path) -> "ServerFiles":
        files = cls(directory)
        place = ("--host", "localhost", "--jurisdiction", "DE", "--currency", "EUR")
        files.cli("federation", "init", "--dir", directory, *place)
        files.configure({"listen": "127.0.0.1:0", "enrollment": {"listen": "127.0.0.1:0"}})
        return files

    @property
    def file(self) -> Path:
        return self.directory / "config.toml"

    @property
    def config(self) -> Config:
        return load(Config, file=self.file, environment={})

    def configure(self, changes: Mapping[str, Any]) -> None:
        self.file.write_text(edit_toml(self.file.read_text(), changes))

    def cli(self, *arguments: object, fails: bool = False, stderr: bool = False) -> str:
        """Run `intertie server ...`. Return stdout; with either flag, stderr on one line."""
        environment = {"INTERTIE_CONFIG": str(self.directory.parent / "contexts.toml")}
        words = ["server", *map(str, arguments)]
        result = CliRunner().invoke(app, words, env=environment, catch_exceptions=False)
        assert bool(result.exit_code) == fails, result.output
        return " ".join(result.stderr.split()) if fails or stderr else result.stdout

    def save(self, target: object, *options: object) -> Any:
        arguments: tuple[object, ...]
        arguments = ("backup", "save", target, "--config", self.file, *options, "-o", "json")
        if "--recipient" not in options:
            arguments += ("--allow-unencrypted",)
        return json.loads(self.cli(*arguments))

    def restore(self, backup: object, *options: object, fails: bool = False) -> str:
        arguments = ("backup", "restore", backup, "--dir", self.directory, *options)
        return self.cli(*arguments, fails=fails, stderr=True)

    def put(self, rows: Mapping[str, bytes]) -> None:
        """Commit rows."""

        async def commit(url: str) -> None:
            store = open_store(url)
            head = await store.acquire(SHARD)
            puts = [Put("test", key, body) for key, body in rows.items()]
            await store.commit([ShardCommit(SHARD, head.epoch, head.last_seq + 1, puts, [])])
            await store.close()

        asyncio.run(commit(self.config.store_url))

    def rows(self, url: str = "") -> dict[str, bytes]:
        """Open the store as a server does, and return the rows of `put`."""

        async def read() -> dict[str, bytes]:
            store = open_store(url or self.config.store_url)
            try:
                return {row.key: row.body async for row in store.scan(SHARD, "test")}
            finally:
                await store.close()

        return asyncio.run(read())
