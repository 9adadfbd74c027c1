"""Put the inputs from buckets, hubs and URLs into the node's cache (docs/tasks/datasets.md).

Each file comes from the nearest place that has it: another version on this node, the region's site
cache, or the origin. The origin decides whether the run may read it. It also decides the version,
unless an earlier rank or attempt has pinned one (ADR 17).
"""

import asyncio
import errno
import hashlib
import json
import re
import sys
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.run_files.inputs.input_tree import InputTree
from edge_agent.run_files.inputs.site_cache import SiteInput, SiteInputName
from edge_agent.run_files.transfer.jobs import SINGLE_FILE, Download, Resolve, SourceVersion
from edge_agent.run_files.transfer.listing import FILES, read_listing, write_listing
from edge_agent.run_files.transfer.transfers import Transfers, transfer_variables
from edge_agent.software.limits import with_size_limit
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, invalid
from intertie.model import inputs
from intertie.model.checkpoint_rates import measured_rate
from intertie.model.pins import changed_input_error
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.site_network import HUBS, MIRROR_KINDS
from intertie.model.uris import parse_https, parse_hub
from intertie.tree.s3 import endpoint_of, region_of

ACCESS_CHECK_S = 15.0
"""How long a pinned input waits for its origin to check credentials before it tries the caches."""
_MAX_OTHER_VERSIONS = 8
_MAX_UNREPORTED_RATES = 256
_COMMIT = re.compile(r"[0-9a-f]{40}")


@dataclass(frozen=True, slots=True)
class RemoteSource:
    """The names of a URI in the caches.

    Attributes:
        key: The digest of the URI and its endpoint.
        family: Inputs with the same value share unchanged files. It spans no more than one check
            of access does: a bucket can have other rules for each prefix, a repository cannot.
        credentials: The digest of `key` and the run's credentials.
        is_pinned: Whether the URI names a version that cannot change.
        has_credentials: Whether the origin could revoke the run's access.
    """

    key: str
    family: str
    credentials: str
    is_pinned: bool = False
    has_credentials: bool = True

    @classmethod
    def of(cls, uri: str, variables: Mapping[str, str]) -> RemoteSource:
        """Return the cache keys of a URI for a run's `transfer_variables`. Raises ValueError."""
        if uri.startswith(inputs.S3):
            key = _digest(endpoint_of(variables) or region_of(variables), uri)
            return cls(key, key, _digest(key, variables.get("AWS_SECRET_ACCESS_KEY", "")))
        if uri.startswith(inputs.HUB_SCHEMES):
            repo = parse_hub(uri)
            hub = MIRROR_KINDS[HUBS[repo.scheme]]
            endpoint = variables.get(hub.variables[0], "")
            token = variables.get(hub.credential, "")
            key = _digest(endpoint, uri)
            family = _digest(endpoint, repo.scheme, repo.kind, repo.repository)
            is_pinned = bool(_COMMIT.fullmatch(repo.revision))
            return cls(key, family, _digest(key, token), is_pinned, bool(token))
        url, sha256 = parse_https(uri)
        key = _digest(uri)
        parts = urlsplit(url)
        return cls(key, key, key, bool(sha256), bool(parts.query or parts.username))


@dataclass(slots=True)
class _Request:
    """One input of a run. `scratch` has the listing once `version` is known."""

    run: StagingContext
    field: str
    uri: str
    source: RemoteSource
    scratch: Path
    version: SourceVersion | None = None

    @property
    def pin(self) -> str:
        """The version that the run must get, or "" for the present one."""
        return self.run.command.pins.get(self.field, "")


class RemoteInputs:
    """Fetches the remote inputs of a node's runs.

    Args:
        cache: Keeps the inputs.
        transfers: Contacts their origins.
        site_input: Opens an input in the region's site cache.
        scratch: A directory for temporary files.
    """

    def __init__(
        self,
        cache: DirectoryCache,
        transfers: Transfers,
        site_input: Callable[[SiteInputName, InputTree], SiteInput],
        scratch: Path,
    ) -> None:
        self._cache = cache
        self._transfers = transfers
        self._site_input = site_input
        self._scratch = scratch
        self._publishing: set[asyncio.Task[None]] = set()
        self._rates: dict[tuple[str, str], int] = {}
        """By task and field. A preparation reports nothing, so its rates wait for the run."""

    async def stop(self) -> None:
        """End the uploads to the site cache."""
        await cancel_and_wait(*self._publishing)

    async def fetch(self, run: StagingContext, field: str, uri: str) -> Path:
        """Return the cached file or directory of a URI. Raises as `StagingStep.prepare` does."""
        try:
            source = RemoteSource.of(uri, transfer_variables(run.command, run.secrets))
        except ValueError as exc:
            raise invalid(f"{field}.uri", str(exc)) from None
        scratch = Path(tempfile.mkdtemp(prefix=".listing-", dir=self._scratch))
        request = _Request(run, field, uri, source, scratch)
        try:
            if source.is_pinned:
                await self._check_access(request)
                tree = await self._get(request, source.credentials)
            elif (found := await self._get_changeable(request)) is None:
                return scratch  # A preparation uses no path.
            else:
                tree = found
            return await self._path_if_pin_is_met(request, tree)
        finally:
            if not run.command.is_preparation and (
                rate := self._rates.pop((run.command.task, field), 0)
            ):
                run.fetch_rates[field] = rate
            await asyncio.to_thread(remove_tree, str(scratch))

    async def _check_access(self, request: _Request) -> None:
        """Obey a refusal. Without an answer, the caches serve credentials that were accepted."""
        if not request.source.has_credentials:
            return
        try:
            async with asyncio.timeout(ACCESS_CHECK_S):
                await self._resolve(request, stall_factor=0)
        except TimeoutError:
            pass
        except IntertieError as exc:
            if exc.reason is not Reason.UNREACHABLE:
                raise

    async def _get_changeable(self, request: _Request) -> InputTree | None:
        """Return the pinned version, or else the present one. None if that cannot be prepared."""
        version = await self._resolve(request)
        command = request.run.command
        is_url = request.uri.startswith(inputs.HTTPS)
        if not version.is_checked:  # The caches may supply only what these credentials have read.
            own = request.source.credentials
            request.source = replace(request.source, key=own, family=own)
        if request.pin and version.pin != request.pin:
            if (kept := await self._find_pinned(request)) is not None:
                request.version = None
                return kept
            if not is_url:  # Only its download shows whether a URL has changed.
                raise changed_input_error(command.task, request.field)
        try:
            if version.id:
                return await self._get(request, version.id)
        except IntertieError as exc:
            if exc.reason is not Reason.SOURCE_CHANGED or not is_url:
                raise
        # Mirrors and generated files report another version with each request. Take one response,
        # as curl does, and do not share it with other tasks.
        if command.is_preparation:
            return None  # No run could use its download.
        request.version = changed(version, id="")
        return await self._get(request, f"{command.task} {command.token}")

    async def _find_pinned(self, request: _Request) -> InputTree | None:
        """Return the pinned version if this node still has it."""
        source = request.source
        for root in self._cache.list_family(request.run.command.task, [source.family]):
            seal = await asyncio.to_thread(InputTree(root, None).read_seal)
            if seal is None or (seal.source, seal.version.pin) != (source.key, request.pin):
                continue
            if found := await self._cache.find(request.run, _spec_of(request, seal.entry)):
                return InputTree(found[0], None)
        return None

    async def _path_if_pin_is_met(self, request: _Request, tree: InputTree) -> Path:
        """Return the file or directory of a complete input, and add its pin to the run's."""
        seal = await asyncio.to_thread(tree.read_seal)
        if seal is None:
            raise OSError(errno.EIO, "an entry of its cache cannot be read")
        if not request.source.is_pinned:
            pin = (request.version and request.version.pin) or seal.version.pin
            if not pin and request.uri.startswith(inputs.HTTPS):  # A seal need not have a pin.
                pin = await asyncio.to_thread(tree.digest_of_file)
            if request.pin not in ("", pin):
                raise changed_input_error(request.run.command.task, request.field)
            request.run.pins[request.field] = pin
        files = tree.root / FILES
        return files / SINGLE_FILE if seal.version.is_file else files

    async def _resolve(self, request: _Request, stall_factor: int = 1) -> SourceVersion:
        request.run.progress(StagingProgress(ProgressStep.RESOLVING, request.field))
        job = Resolve(uri=request.uri, target=str(request.scratch), pin=request.pin)
        request.version = await self._transfers.run(
            request.run.command,
            request.field,
            job,
            progress=request.run.progress,
            stall_factor=stall_factor,
        )
        return request.version

    async def _get(self, request: _Request, entry: str) -> InputTree:
        build = partial(self._build, request, entry)
        return InputTree(await self._cache.get(request.run, _spec_of(request, entry), build), None)

    async def _build(self, request: _Request, entry: str, root: Path) -> None:
        command = request.run.command
        tree = InputTree(root, self._transfers.uid)
        name = SiteInputName(
            task=command.task,
            run=command.run,
            source=request.source.key,
            credentials=request.source.credentials,
            cache_key=command.cache_keys.get(request.field, ""),
        )
        site = self._site_input(name, tree)
        version = None if request.version else await site.find_pinned()
        if version is None:
            version = request.version or await self._resolve(request)
            await asyncio.to_thread(write_listing, root, read_listing(request.scratch))
        if version.id:
            await self._link_other_versions(request, tree)
        missing = await asyncio.to_thread(tree.missing_bytes)
        limit = await self._cache.reserve(root, version.size, missing)
        # Parts need sizes. Where the origin states none, only a pinned version's listing has them.
        is_shared = bool(version.id and (version.size or request.source.is_pinned))
        sealed = None
        try:
            if is_shared and (missing or not version.size):
                await site.restore(version, request.field, request.run.progress)
                missing = await asyncio.to_thread(tree.missing_bytes)
            now_s = asyncio.get_running_loop().time
            started_s = now_s()
            await site.keep_claim(self._download(request, version, root, site, limit))
            # Only what neither this node nor the site had says how fast the origin is.
            if rate := measured_rate(missing, missing, now_s() - started_s):
                self._rates[command.task, request.field] = rate
                if len(self._rates) > _MAX_UNREPORTED_RATES:
                    del self._rates[next(iter(self._rates))]
            if request.uri.startswith(inputs.HTTPS) and not request.source.is_pinned:
                # Its validators differ between mirrors, and can be missing.
                version = changed(version, pin=await asyncio.to_thread(tree.digest_of_file))
            sealed = await asyncio.to_thread(tree.seal, request.source.key, entry, version)
        finally:
            if is_shared:
                task = asyncio.create_task(site.publish(sealed, is_pinned=request.source.is_pinned))
                self._publishing.add(task)
                task.add_done_callback(self._publishing.discard)

    async def _link_other_versions(self, request: _Request, tree: InputTree) -> None:
        source = request.source
        versions = self._cache.list_family(request.run.command.task, [source.family])
        for root in [each for each in versions if each != tree.root][:_MAX_OTHER_VERSIONS]:
            await asyncio.to_thread(tree.link_from, root)
            seal = await asyncio.to_thread(InputTree(root, None).read_seal)
            is_same_uri = seal.source == source.key if seal else source.family == source.key
            if is_same_uri and not source.is_pinned:
                await self._cache.evict(root)

    async def _download(
        self, request: _Request, version: SourceVersion, root: Path, site: SiteInput, limit: int
    ) -> None:
        run, field = request.run, request.field

        def progress(latest: StagingProgress) -> None:
            site.report(latest.done_bytes)
            run.progress(latest)

        job = Download(uri=request.uri, version=version.id, target=str(root), max_bytes=limit)
        # The helper counts only bytes. It sees neither directories nor other downloads.
        await with_size_limit(
            self._transfers.run(run.command, field, job, progress=progress),
            root,
            run,
            f"{field}: the download",
            max_bytes=sys.maxsize,
            cache_bytes=limit,
        )


def _spec_of(request: _Request, entry: str) -> DirectorySpec:
    return DirectorySpec(
        request.field,
        [request.source.key, entry],
        family=[request.source.family],
        is_resumable=request.version is None or bool(request.version.id),
    )


def _digest(*texts: str) -> str:
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()
