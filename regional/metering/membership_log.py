"""The metering log of one membership, with everything that writes and publishes it."""

import random
from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import Clock, IdSource
from regional.config import Config, RetentionSection
from regional.metering.key import LogKey
from regional.metering.publisher import Publisher
from regional.metering.replay import LogReplayer
from regional.metering.sequence import LogState
from regional.metering.sequencer import Sequencer
from regional.metering.signing import DurableSigner
from regional.metering.store import LogStore
from regional.metering.witness import WitnessClient
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.sweeper import Sweeper
from serverlib.telemetry.metrics import ALARMS, LOG_SIZE
from serverlib.telemetry.registry import Metrics


@dataclass(frozen=True, slots=True)
class LogDeps:
    """What all logs of a region share."""

    config: Config
    commit_loop: CommitLoop
    clock: Clock
    ids: IdSource
    rng: random.Random
    metrics: Metrics


class MembershipLog:
    """Sequences, signs, publishes, replays and prunes one log.

    Call `load` after the commit loop has started and before any node can connect, then `start`.

    Args:
        deps: What all logs share.
        store: The stored log.
        key: The key that signs it.
        witness: The federation's witness. A standalone region has none, and signs no checkpoints.
        on_ready: Called when the session with the federation may start: after the first handshake
            with the witness and the replay, or after a fork. It can be called more than once.
    """

    def __init__(
        self,
        deps: LogDeps,
        store: LogStore,
        key: LogKey,
        witness: WitnessClient | None,
        on_ready: Callable[[], None],
    ) -> None:
        config = deps.config
        self._deps = deps
        self.store = store
        self._key = key
        self._on_ready = on_ready
        self._sequencer = Sequencer(
            store,
            deps.clock,
            deps.ids,
            batch_delay_ms=config.log.batch_delay,
            heartbeat_ms=config.log.heartbeat,
            on_append=self._on_append,
            log_keys=lambda: key.history,
            alarm=self._alarm,
        )
        self._replayer = LogReplayer(
            deps.commit_loop, store, config.state_dir, (self._sequencer.start, on_ready)
        )
        self._pruner = Sweeper("archived records", self._prune, config.blob.gc_interval / 1000)
        self.publisher: Publisher | None = None
        if witness is not None:
            self.publisher = Publisher(
                store,
                witness,
                DurableSigner(store, lambda: key.signer),
                deps.clock,
                deps.rng,
                on_behind=self._replayer.on_behind,
                on_ready=self._replayer.on_ready,
                on_cosigned=self._on_cosigned,
                on_fork=self._on_fork,
            )

    @property
    def is_replay_pending(self) -> bool:
        """Whether the store was restored. The session must then wait for `on_ready`."""
        return self._replayer.is_pending

    async def load(self) -> None:
        """Report a restore to the core. The commit loop must have acquired the log's shard."""
        await self._replayer.start(is_standalone=self.publisher is None)

    def start(self, is_clock_trusted: Callable[[], bool]) -> None:
        """Start publishing and pruning in the background."""
        if self.publisher is not None:
            self.publisher.start()
            self._pruner.start(is_clock_trusted)

    async def stop(self) -> None:
        """Stop all background work, without waiting for the federation. Idempotent."""
        await self._pruner.stop()
        if self.publisher is not None:
            await self.publisher.stop()
        await self._sequencer.stop()

    def wake(self) -> None:
        """Signal that there is pending usage."""
        self._sequencer.wake()

    def rotate_key(self) -> str:
        """Replace the log key, and return the new public key. The next hello must announce it."""
        key = self._key.rotate(bytes.fromhex(self._deps.ids.token_hex(32)))
        self._sequencer.wake()
        return key.vkey

    async def _prune(self) -> int:
        assert self.publisher is not None, "a standalone region prunes nothing"
        deps = self._deps
        return await prune_log(self.store, self.publisher, deps.clock, deps.config.retention)

    def _on_append(self, state: LogState) -> None:
        self._export_size("sequenced", state.size)
        if self.publisher is not None:
            self.publisher.on_append(state)

    def _on_cosigned(self, size: int) -> None:
        self._export_size("cosigned", size)

    def _export_size(self, stage: str, size: int) -> None:
        if not self.store.federation:  # Partners have metrics of their own.
            self._deps.metrics.gauge(LOG_SIZE, stage).set(size)

    def _on_fork(self) -> None:
        # An alarm makes the region unhealthy, and any partner could raise this one at will.
        if not self.store.federation:
            self._alarm("log_fork")
        self._sequencer.stop_after_fork()
        self._on_ready()

    def _alarm(self, kind: str) -> None:
        self._deps.metrics.counter(ALARMS, kind).inc()


async def prune_log(
    log: LogStore, publisher: Publisher, clock: Clock, retention: RetentionSection
) -> int:
    """Delete the old records that the federation has archived, and return their number."""
    now_ms, oldest_ms = clock.now().utc_ms, await log.oldest_ms()
    before_ms = now_ms - retention.records
    if oldest_ms is None or oldest_ms >= before_ms or not publisher.cosigned_size:
        return 0
    # A run's record IDs reject duplicates for as long as the region keeps the run.
    return await log.prune(
        await publisher.archived_size(),
        before_ms=before_ms,
        claims_before_ms=now_ms - retention.runs,
    )
