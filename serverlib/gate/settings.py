"""Stored overrides of a server's configuration, which take effect without a restart."""

import asyncio
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from intertie.base.codec import decoder, encode
from intertie.base.values import Value, changed, field
from intertie.errors import Reason, error, invalid
from intertie.model.changes import Setting
from intertie.model.shards import GATE_SHARD
from intertie.model.tags import suggestion
from serverlib.config import Settings, explain_removal, with_overrides
from serverlib.gate.store import GateStore
from serverlib.model.store import NameClaim, Put

OVERRIDES = "overrides"
MAX_VALUE_LENGTH = 500


class Overrides(Value, frozen=True, kw_only=True):
    """The stored row: the text of each value, by its key in the configuration file."""

    values: Mapping[str, str] = field(default_factory=dict)
    revision: int = 0


_decode = decoder(Overrides)


class RuntimeSettings[S: Settings]:
    """Overrides `sections` of a configuration. `on_change` gets each result once it is stored."""

    def __init__(
        self, store: GateStore, config: S, sections: Sequence[str], on_change: Callable[[S], None]
    ) -> None:
        self.config = self._configured = config
        self.overrides = Overrides()
        self.store = store
        self._sections = sections
        self._on_change = on_change
        self._lock = asyncio.Lock()

    async def load(self) -> None:
        """Read the overrides, and apply them if they are new."""
        body = await self.store.rows.get(GATE_SHARD, OVERRIDES, OVERRIDES)
        if body is not None and (stored := _decode(body)).revision > self.overrides.revision:
            removed = type(self.config).removed
            values = {name: text for name, text in stored.values.items() if name not in removed}
            self.overrides = changed(stored, values=values)
            self.config = self.resolve(self.overrides)
            self._on_change(self.config)

    def resolve(self, overrides: Overrides) -> S:
        """Return the configuration with other overrides. Raises CONFIG_INVALID."""
        return with_overrides(self._configured, overrides.values)

    def describe(self, overrides: Overrides) -> Iterator[Setting]:
        """Yield every setting as it is with these overrides."""
        config = self.resolve(overrides)
        for prefix in self._sections:
            section = getattr(config, prefix)
            for key, value in section.model_dump(mode="json").items():
                name = f"{prefix}.{key}"
                source = "configuration" if key in section.model_fields_set else "default"
                source = "override" if name in overrides.values else source
                text = value if isinstance(value, str) else json.dumps(value)
                yield Setting(name=name, value=text, source=source)

    def propose(self, values: Mapping[str, str], reset: Collection[str]) -> Overrides:
        """Return the next revision of the overrides. Raises INVALID_FIELD for a bad name."""
        known = tuple(setting.name for setting in self.describe(Overrides()))
        for name in (*values, *reset):
            if name not in known:
                sections = " and ".join(f"{section}.*" for section in self._sections)
                remedy = (
                    f"Only {sections} change at runtime here. Set other keys in the server's "
                    "configuration file, and restart it."
                )
                removal = explain_removal(type(self.config), name)
                if removal:
                    raise invalid(name, removal)
                problem = f"is not a runtime setting{suggestion(name, known)}"
                raise invalid(name[:80], problem, remedy=remedy)
            if name in values and name in reset:
                raise invalid(name, "cannot be both set and reset")
            if len(values.get(name, "")) > MAX_VALUE_LENGTH:
                raise invalid(name, f"is longer than {MAX_VALUE_LENGTH} characters")
        kept = {name: text for name, text in self.overrides.values.items() if name not in reset}
        return changed(
            self.overrides, values={**kept, **values}, revision=self.overrides.revision + 1
        )

    async def save(self, overrides: Overrides, claim: NameClaim) -> None:
        """Store and apply a proposal once per `claim`. Raises ETAG_MISMATCH if it is outdated."""
        await asyncio.shield(self._save(overrides, claim))  # What is stored must also be applied.

    async def _save(self, overrides: Overrides, claim: NameClaim) -> None:
        async with self._lock:
            await self.load()
            if await self.store.is_claimed(claim):
                return
            if overrides.revision != self.overrides.revision + 1:
                message = "The settings were changed while this request was being processed."
                raise error(Reason.ETAG_MISMATCH, message, remedy="Check them, and try again.")
            await self.store.commit(Put(OVERRIDES, OVERRIDES, encode(overrides)), claim)
            await self.load()
