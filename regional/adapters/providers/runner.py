"""Connect a provider to the core: query the cluster, report to the core, and do what it decides."""

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import IdSource
from intertie.base.logs import logger
from intertie.errors import Exit, IntertieError
from regional.adapters.providers.base import PilotRequest, Provider, ProviderError
from regional.adapters.providers.factory import open_provider, pilot_request
from regional.config import Config
from regional.domain.events import ProviderObserved
from regional.domain.provider_observation import Actions, ProviderObservation
from regional.provider_config import SlurmSection
from serverlib.model.pilots import PILOT_PREFIX
from serverlib.runtime.commit_loop import CommitLoop

CALL_TIMEOUT_S = 60
_IDLE_POLL_FACTOR = 6
"""A healthy provider without pilots is queried this much less often."""

_log = logger(__name__)


class ProviderRunner:
    """Runs the reconcile loop of one provider. Each round ends before the next query begins.

    Args:
        config: The region's configuration.
        name: The provider's name in it.
        commit_loop: Runs the core.
        ids: Generates the names of pilots.
        endpoint: host:port at which pilots join.
        issue_token: Returns a one-use token for a pilot's name.
        delete_token: Deletes that token.
    """

    def __init__(
        self,
        config: Config,
        name: str,
        commit_loop: CommitLoop,
        ids: IdSource,
        endpoint: str,
        issue_token: Callable[[str], Awaitable[str]],
        delete_token: Callable[[str], Awaitable[None]],
    ) -> None:
        self._name = name
        self._section = section = config.providers[name]
        if isinstance(section, SlurmSection) and (warning := section.isolation_warning()):
            _log.warning("pilots may not be isolated", provider=name, detail=warning)
        self._provider = open_provider(config, name)
        self._commit_loop = commit_loop
        self._ids = ids
        self._endpoint = endpoint
        self._issue_token = issue_token
        self._delete_token = delete_token
        self._is_checked = False
        self._submitted: list[str] = []
        self._submit_error = self._problem = ""
        self._wake = asyncio.Event()
        self._task = asyncio.create_task(self._run(), name=f"provider {name}")

    def wake(self) -> None:
        """Start the next round now."""
        self._wake.set()

    async def stop(self) -> None:
        """Stop the loop. The pilots keep running, and the next process adopts them."""
        await cancel_and_wait(self._task)
        await self._provider.close()

    async def _run(self) -> None:
        while True:
            self._wake.clear()
            interval_s = self._section.poll_interval / 1000
            try:
                seen = await self._observe()
                event = partial(ProviderObserved, provider=self._name, observation=seen)
                actions = await self._commit_loop.call(event)
                assert isinstance(actions, Actions), "the core replies with actions"
                await self._apply(actions)
                interval_s *= 1 if seen.jobs or seen.error else _IDLE_POLL_FACTOR
            except IntertieError as exc:  # The store is unavailable.
                _log.warning("pilots are not reconciled", provider=self._name, error=exc.message)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval_s):
                    await self._wake.wait()

    async def _observe(self) -> ProviderObservation:
        jobs = None
        capacity = None
        error = ""
        try:
            jobs = tuple(await _call(self._provider.list()))
            if not self._is_checked:
                await _call(self._provider.check(self._request(f"{PILOT_PREFIX}check", "")))
                self._is_checked = True
            capacity = await _call(self._provider.capacity())
        except ProviderError as exc:
            error = str(exc)
        submitted, submit_error = tuple(self._submitted), self._submit_error
        if jobs is not None:
            self._submitted, self._submit_error = [], ""
        return ProviderObservation(
            jobs=jobs,
            capacity=capacity,
            error=error,
            submitted=submitted,
            submit_error=submit_error,
        )

    async def _apply(self, actions: Actions) -> None:
        if actions.problem not in ("", self._problem):
            _log.warning("pilots do not start", provider=self._name, error=actions.problem)
        self._problem = actions.problem
        for name in actions.cancel:
            try:
                await _call(self._provider.cancel(name))
                await self._delete_token(name)
            except (ProviderError, IntertieError) as exc:  # The core asks again while it is listed.
                _log.warning("cannot cancel a pilot", pilot=name, error=str(exc))
        for _ in range(actions.submit):
            name = f"{PILOT_PREFIX}{self._name}-{self._ids.token_hex(6)}"
            request = self._request(name, await self._issue_token(name))
            request = replace(request, excluded_hosts=actions.excluded_hosts)
            self.wake()
            try:
                await _call(self._provider.submit(request))
            except ProviderError as exc:  # If the job exists anyway, the next query finds it.
                self._submit_error = str(exc).replace(request.token, "TOKEN")
                return
            self._submitted.append(name)
            _log.info("pilot submitted", pilot=name)

    def _request(self, name: str, token: str) -> PilotRequest:
        return pilot_request(self._section, name, self._endpoint, token)


async def _call[T](operation: Awaitable[T]) -> T:
    """Await a provider's method, and turn every failure into a `ProviderError`."""
    try:
        async with asyncio.timeout(CALL_TIMEOUT_S):
            return await operation
    except TimeoutError:
        raise ProviderError(f"the cluster did not answer within {CALL_TIMEOUT_S}s") from None
    except ProviderError:
        raise
    except Exception as exc:  # Unexpected output of a cluster must not end the loop.
        _log.exception("unexpected error in a provider")
        raise ProviderError(f"unexpected answer from the cluster: {exc!r}") from exc


async def check_providers(config: Config) -> int:
    """Check each provider against its cluster, print the results, and return an exit code."""
    code = 0
    for name, section in config.providers.items():
        if isinstance(section, SlurmSection) and (warning := section.isolation_warning()):
            sys.stderr.write(f"providers.{name}: warning: {warning}\n")
        provider = open_provider(config, name)
        request = pilot_request(section, f"{PILOT_PREFIX}check", config.enrollment.listen, "")
        try:
            total = await _check(provider, request)
            sys.stdout.write(f"providers.{name}: ok, the cluster can hold {total} pilots.\n")
        except ProviderError as exc:
            sys.stderr.write(f"providers.{name}: {exc}\n")
            code = Exit.USAGE
        await provider.close()
    return code


async def _check(provider: Provider, request: PilotRequest) -> int:
    await _call(provider.check(request))
    await _call(provider.list())
    if total := (await _call(provider.capacity())).total:
        return total
    raise ProviderError("no usable node can hold a pilot; check cpu, memory and accelerators")
