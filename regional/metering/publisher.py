"""Sign checkpoints of the metering log, push its entries to the mirror, and get them cosigned.

If the witness is at an unexpected size, the publisher retries with a new consistency proof. If it
detects a fork, it raises an alarm and signs nothing more until the process restarts. While the
federation is unreachable, the log grows without checkpoints.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable

from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import Clock, FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log import parsing
from intertie.billing.metering.log.checkpoint import LogCheckpoint, add_lines
from intertie.billing.metering.log.note import Note
from intertie.errors import IntertieError, Reason, error
from regional.metering.recovery import recover
from regional.metering.sequence import LogState
from regional.metering.signing import DurableSigner
from regional.metering.store import LogStore
from regional.metering.witness import CosignResponse, WitnessClient
from serverlib.metering.witness import SIZE_TYPE, build_request

MAX_PUSH_BYTES = 1 << 20
OK, CONFLICT, BAD_PROOF = 200, 409, 422
MAX_ROUNDS = 5
"""Maximum attempts to cosign one checkpoint when the witness reports a different size."""

_log = logger(__name__)


class Publisher:
    """Publishes the log in the background.

    Args:
        log: The stored log.
        client: The federation's MeteringService.
        signer: Signs checkpoints after it has verified the stored entries.
        clock: Timestamps recovered entries.
        rng: Generates backoff jitter.
        on_behind: Receives the local log size before missing entries are recovered.
        on_ready: Called after the first handshake with the witness. The log may then grow.
        on_cosigned: Receives the size of each cosigned checkpoint.
        on_fork: Called when a fork is detected.
    """

    def __init__(
        self,
        log: LogStore,
        client: WitnessClient,
        signer: DurableSigner,
        clock: Clock,
        rng: random.Random,
        *,
        on_behind: Callable[[int], Awaitable[None]],
        on_ready: Callable[[], Awaitable[None]],
        on_cosigned: Callable[[int], None],
        on_fork: Callable[[], None],
    ) -> None:
        self._log = log
        self._client = client
        self._signer = signer
        self._clock = clock
        self._rng = rng
        self._on_behind = on_behind
        self._on_ready = on_ready
        self._on_cosigned = on_cosigned
        self._on_fork = on_fork
        self._target: LogState | None = None
        self._grown = asyncio.Event()
        self._witnessed = 0
        self._mirrored = 0
        self._task: asyncio.Task[None] | None = None
        self.is_open = False
        """Whether the first handshake has succeeded, so that the log may grow."""
        self.is_forked = False
        self.cosigned_size = 0

    @property
    def is_mirrored(self) -> bool:
        """Whether the federation has the entries of all cosigned records."""
        return self._mirrored >= self.cosigned_size

    @property
    def sequenced_size(self) -> int:
        """The last reported number of records in the log."""
        return self._target.size if self._target is not None else self.cosigned_size

    def start(self) -> None:
        """Start the background task, which begins with a handshake."""
        self._task = asyncio.create_task(self._run(), name="publisher")

    async def stop(self) -> None:
        """Stop the background task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    def on_append(self, state: LogState) -> None:
        """Schedule publication of a newly committed state."""
        self._target = state
        self._grown.set()

    async def archived_size(self) -> int:
        """Return the number of cosigned records that the federation has archived."""
        return min((await self._client.witnessed()).archived, self.cosigned_size)

    async def _run(self) -> None:
        backoff = Backoff(rng=self._rng)
        while not self.is_forked:
            try:
                await self._handshake()
                backoff.reset()
                while True:
                    await self._grown.wait()
                    self._grown.clear()
                    await self._publish()
            except (IntertieError, StoreUnavailableError, FencedError) as exc:
                if isinstance(exc, IntertieError) and exc.reason is Reason.LOG_FORK:
                    self._alarm(exc)
                    return
                _log.warning(
                    "could not publish the metering log; retrying",
                    partner=self._log.federation,
                    error=str(exc),
                )
            except Exception:  # noqa: BLE001 - a log that ended silently would never be billed
                _log.exception("could not publish the metering log", partner=self._log.federation)
            self._grown.set()  # Retry the unpublished state.
            await backoff.wait()

    def _alarm(self, exc: IntertieError) -> None:
        self.is_forked = True
        _log.error(
            "ALARM: metering log fork; signing has stopped",
            partner=self._log.federation,
            error=str(exc),
        )
        self._on_fork()

    # --- handshake -------------------------------------------------------------------------------

    async def _handshake(self) -> None:
        """Compare the local log with the witness's checkpoint, and recover missing entries."""
        witnessed = await self._client.witnessed()
        state = await self._log.load()
        head = witnessed.head
        if head is not None and head.size > state.size:
            if self.is_open:
                raise _fork_error(head, "this process never signed that many records")
            await self._on_behind(state.size)
            await recover(self._log, self._client.pull, head, self._clock)
            state = await self._log.load()
        checked = await self._log.range_at(head.size if head is not None else 0)
        if head is not None and checked.root() != head.root:
            raise _fork_error(head, f"the log on disk has root {checked.root().hex()} at that size")
        self._signer.resume_from(checked)
        self._witnessed = self.cosigned_size = checked.size
        self._mirrored = min(witnessed.mirrored, state.size)
        await self._resend_checkpoint()
        if not self.is_open:
            await self._on_ready()
            self.is_open = True

    async def _resend_checkpoint(self) -> None:
        """Resend the stored cosigned checkpoint to a witness that was restored from a backup."""
        note = await self._log.cosigned()
        if not note or not self._client.is_cosigned(note):
            return
        head = LogCheckpoint.parse(Note.parse(note).text)
        if head.size > self._witnessed:
            await self._mirror_up_to_limit(head.size)
            response = await self._client.cosign(build_request(head.size, [], note))
            if response.status == OK:
                self._signer.resume_from(await self._log.range_at(head.size))
                self._witnessed = self.cosigned_size = head.size

    # --- one checkpoint --------------------------------------------------------------------------

    async def _publish(self) -> None:
        """Sign the latest state, mirror its entries and get it cosigned."""
        state = self._target
        if state is None:
            return
        if state.size > self.cosigned_size:
            signed = await self._signer.sign(state)
            await self._mirror_up_to_limit(state.size)
            await self._cosign(state, signed)
        await self._mirror(state.size)

    async def _cosign(self, state: LogState, signed: bytes) -> None:
        for _ in range(MAX_ROUNDS):
            proof = await self._log.proof(self._witnessed, state.size)
            body = build_request(self._witnessed, proof, signed)
            response = await self._client.cosign(body)
            if response.status == OK:
                await self._store_cosignature(state, signed, response)
                return
            self._witnessed = self._conflict_size(response, state)
        raise error(Reason.UNREACHABLE, f"The witness changed its size {MAX_ROUNDS} times.")

    async def _mirror_up_to_limit(self, end: int) -> None:
        """Push entries up to the mirror's limit. The rest follow after the next checkpoint."""
        try:
            await self._mirror(end)
        except IntertieError as exc:
            if exc.reason is not Reason.RATE_LIMITED:
                raise
            _log.info(
                "mirror needs a checkpoint before more entries", mirrored=self._mirrored, size=end
            )

    async def _mirror(self, end: int) -> None:
        entries: list[bytes] = []
        size = 0
        async for page in self._log.leaves(self._mirrored, end):
            for leaf in page:
                entries.append(leaf)
                size += len(leaf)
                if size >= MAX_PUSH_BYTES:
                    await self._push(entries)
                    entries, size = [], 0
        await self._push(entries)
        if self._mirrored < end:
            raise error(
                Reason.NOT_FOUND,
                f"The mirror lacks entry {self._mirrored}, which this region no longer has.",
                remedy="Restore the federation from a backup that is newer than retention.records.",
            )

    async def _push(self, entries: list[bytes]) -> None:
        if entries:
            self._mirrored = await self._client.push(self._mirrored, entries)

    async def _store_cosignature(
        self, state: LogState, signed: bytes, response: CosignResponse
    ) -> None:
        try:
            note = add_lines(signed, response.body)
        except MeteringError as exc:
            raise _bad_cosignature(state.origin, exc.message) from exc
        if not self._client.is_cosigned(note):
            raise _bad_cosignature(state.origin, "it is not signed by a trusted witness")
        await self._log.save_cosigned(note)
        self._witnessed = self.cosigned_size = state.size
        self._on_cosigned(state.size)

    def _conflict_size(self, response: CosignResponse, state: LogState) -> int:
        """Return the size in the witness's conflict response. Raise for any other rejection."""
        text = response.body.decode(errors="replace").strip()
        if response.status == BAD_PROOF or (
            response.status == CONFLICT and response.content_type != SIZE_TYPE
        ):
            raise error(
                Reason.LOG_FORK,
                (
                    f"{state.origin}: the witness rejected size {state.size} with status "
                    f"{response.status}: {text[:200]}."
                ),
                remedy="Do not sign. Compare the log with the federation's mirror.",
                metadata={"origin": state.origin, "status": str(response.status)},
            )
        if response.status != CONFLICT:
            raise error(
                Reason.NOT_COSIGNED,
                f"The witness returned status {response.status}: {text[:200]}.",
                remedy="Ask the federation's operator to register this region's log key.",
                metadata={"status": str(response.status)},
            )
        size = parsing.size(text, "the witness's size")
        if size > state.size:
            # An earlier incarnation signed more than this store holds. The next handshake recovers
            # it.
            raise error(
                Reason.UNREACHABLE,
                f"The witness is at size {size}, but the local log is at {state.size}.",
            )
        return size


def _fork_error(head: LogCheckpoint, what: str) -> IntertieError:
    return error(
        Reason.LOG_FORK,
        f"{head.origin}: the witness has size {head.size} root {head.root.hex()}, but {what}.",
        remedy="Do not sign. Compare both histories with the federation's operator.",
        metadata={"origin": head.origin, "size": str(head.size)},
    )


def _bad_cosignature(origin: str, what: str) -> IntertieError:
    return error(
        Reason.NOT_COSIGNED,
        f"{origin}: the witness's response is not a valid cosignature: {what}.",
        remedy="Compare federation.witnesses with `intertie bill metering trust`.",
        metadata={"origin": origin},
    )
