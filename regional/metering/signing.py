"""Sign checkpoints of the metering log after verifying the stored entries."""

from collections.abc import Callable

from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Signer
from regional.metering.sequence import LogState, sign_durable
from regional.metering.store import LogStore


class DurableSigner:
    """Reads new leaves back from the store, and signs only if they hash to the expected root.

    The verified prefix is kept as a compact range, so each leaf is read back once. `signer` returns
    the current log key.
    """

    def __init__(self, log: LogStore, signer: Callable[[], Signer]) -> None:
        self._log = log
        self._signer = signer
        self._checked = CompactRange()

    def resume_from(self, checked: CompactRange) -> None:
        """Continue from a prefix that is already verified because a witness cosigned it."""
        self._checked = checked

    async def sign(self, state: LogState) -> bytes:
        """Return the signed checkpoint of a committed state.

        Raises:
            IntertieError: DIGEST_MISMATCH if the stored leaves differ from the sequenced ones.
        """
        before, last = self._checked, list[bytes]()
        async for page in self._log.leaves(before.size, state.size):
            before, last = before.absorb(last), page
        signed = sign_durable(before, last, state, self._signer())
        self._checked = state.edge.range
        return signed
