"""A simulated holder of copies. It moves no bytes: a copy takes time, and needs its source."""

from collections.abc import Callable

from intertie.errors import Reason
from intertie.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy
from tests.simulator.engine.host import Host

_FAULTS = (Reason.QUOTA_EXCEEDED, Reason.NOT_FOUND, Reason.DIGEST_MISMATCH, COPY_MISSING)


class SimulatedHolder:
    """Answers the federation's requests. A few of them fail, or get no answer."""

    def __init__(
        self, host: Host, can_read: Callable[[str], bool], send: Callable[[CopyStatus], None]
    ) -> None:
        self._host = host
        self._can_read = can_read
        self._send = send
        self._session = 0

    def stop(self) -> None:
        """Drop the unfinished requests, because the session has ended."""
        self._session += 1

    def serve(self, request: CopyRequest | ReleaseCopy) -> None:
        """Start a request. It often takes longer than the interval between two snapshots."""
        self._host.call_later(3_000 * self._host.rng.random(), self._finish, request, self._session)

    def _finish(self, request: CopyRequest | ReleaseCopy, session: int) -> None:
        rng, error = self._host.rng, ""
        if session != self._session or rng.random() < 0.02:
            return
        if isinstance(request, CopyRequest) and not self._can_read(request.source.region):
            error = Reason.REGION_UNREACHABLE
        elif rng.random() < 0.08:
            error = rng.choice(_FAULTS)
        proof = request.proof_for if isinstance(request, CopyRequest) else ""
        self._send(CopyStatus(id=request.id, done=True, error=error, proof=proof))
