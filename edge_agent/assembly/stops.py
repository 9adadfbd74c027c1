"""The order in which the parts of an agent stop."""

import asyncio
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any

from intertie.base.background import cancel_and_wait


class StopStack:
    """An exit stack with four stages. The code that starts a part registers its stop in one.

    The reverse of the start would be the wrong order. The commit loop starts after the dispatcher,
    which receives its effects. It also stops after it, to commit the events that were posted last.

    The stages stop in the order below. Within a stage, the last part registered stops first.

    1. The loops of `spawn`. They watch runs and devices, and use the parts of all later stages.
    2. `intake`: the parts that talk to the outside. No new command arrives afterwards.
    3. `work`: staging and transfers, and what they call. The next agent repeats unfinished work.
    4. `base`: the supervisor's session, the commit loop, and then the files and connections.

    No stage waits for the region. Updates and usage samples stay in the journal until the region
    acknowledges them, so the next agent sends the rest.
    """

    def __init__(self) -> None:
        self.base = AsyncExitStack()
        self.work = AsyncExitStack()
        self.intake = AsyncExitStack()
        self._loops: list[asyncio.Task[None]] = []
        self._stack = AsyncExitStack()
        for stage in (self.base, self.work, self.intake):
            self._stack.push_async_exit(stage)
        self._stack.push_async_callback(lambda: cancel_and_wait(*self._loops))

    def spawn(self, loop: Coroutine[Any, Any, None]) -> None:
        """Run `loop` in the background until the agent stops."""
        self._loops.append(asyncio.create_task(loop))

    async def close(self) -> None:
        """Stop all parts, even if one of them raises. Idempotent."""
        await self._stack.aclose()
