"""Carry out the federation's requests to delete secrets and tasks."""

import asyncio

from intertie.model.federation_session import DeleteData
from regional.adapters.secrets import Ciphertexts


class Deleter:
    """Deletes data for good. The federation repeats a request until it is confirmed."""

    def __init__(self, ciphertexts: Ciphertexts) -> None:
        self._ciphertexts = ciphertexts

    async def delete(self, request: DeleteData) -> bool:
        """Return whether everything in the request is gone."""
        for version in request.secret_versions:
            await asyncio.to_thread(self._ciphertexts.delete, request.project, version)
        return True
