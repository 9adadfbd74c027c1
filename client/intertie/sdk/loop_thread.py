"""An event loop in a background thread, for callers that block."""

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Generator
from typing import Any, TypeVar

from intertie.transport.forks import claim_grpc, is_forked

T = TypeVar("T")


class LoopThread:
    """Runs coroutines and asynchronous iterators for other threads, until `stop` is called."""

    def __init__(self, name: str) -> None:
        claim_grpc()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name=name, daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether `stop` has not been called yet."""
        return self._thread.is_alive()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Wait for the result of a coroutine. Ctrl-C cancels it."""
        if is_forked():
            coroutine.close()  # Otherwise Python also warns that it was never awaited.
        claim_grpc()
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def iterate(self, items: AsyncIterator[T]) -> Generator[T, None, None]:
        """Yield the items of an asynchronous generator, and close it afterwards."""
        assert isinstance(items, AsyncGenerator)

        async def next_item() -> T:
            item: T = await anext(items)
            return item

        async def close() -> None:
            await items.aclose()

        try:
            while True:
                try:
                    item = self.run(next_item())
                except StopAsyncIteration:
                    return
                yield item
        finally:
            self.run(close())

    def stop(self) -> None:
        """Stop the loop and wait for its thread."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
