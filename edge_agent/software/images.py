"""Pull the image of a run with skopeo, and cache it by layer (ADR 37).

Skopeo and `unpack.py` run in the sandbox, so they obey the egress policy and a hostile image cannot
reach the host. The cache has an entry for the description of each image, one for each layer, and
one for each unfinished download.
"""

import asyncio
import base64
import json
import os
import re
import stat
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import msgspec

from edge_agent.devices.cdi import device_edits
from edge_agent.domain.settings import ImageSettings
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import Image, Mount, Prepared, StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox.layer_writer import WHITEOUT
from edge_agent.sandbox.limits import MIN_TRANSFER_BYTES, HelperLimits
from edge_agent.sandbox.runtime import TMP, Sandbox
from edge_agent.sandbox.site import SITE_DIRECTORY, proxy_user
from edge_agent.software import unpack
from edge_agent.software.image_manifest import (
    ImageDescription,
    choose_platform,
    describe_image,
    digest_of,
    signal_number,
)
from edge_agent.software.limits import error_output, with_size_limit
from intertie.base.programs import program
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.images import ImageReference, parse_image
from intertie.model.names import TaskName, project_of
from intertie.model.partners import OWN_FEDERATION, federation_of
from intertie.model.pool import Device
from intertie.model.run_conditions import ProgressStep, StagingProgress

QUERY_TIMEOUT_S = 60
ACCESS_CHECK_S = 15
STALL_S = 300
RETRY_DELAYS_S = (1, 3)
HOST_DIRECTORY = Path("/etc/containers")

_HOST_CONFIGURATION = ("registries.conf", "registries.conf.d", "certs.d")
_FATAL = re.compile(r'level=fatal msg="(?:Error parsing image name \\"\S*\\": )?(.*)"')
_SKIP_BLOBS = (
    f"mkdir -p {unpack.LAYOUT}/blobs/sha256; find {unpack.LAYOUT} -type f -empty -delete; "
    'for blob in $0; do : > "$blob"; done; exec "$@"'
)
"""Skopeo skips a blob whose file exists. This creates those of `$0`, then runs its arguments."""
_USER_ERRORS = (
    (
        r"unauthorized|denied:|access .*denied|invalid username|40[13] \(",
        Reason.PERMISSION_DENIED,
        "Check the name. For a private image, check the secret of run.image_pull_secret.",
    ),
    (
        r"manifest unknown|name unknown|not found|404 \(",
        Reason.NOT_FOUND,
        "Check the registry, the name and the tag.",
    ),
    (
        r"HTTP response to HTTPS|x509: ",
        Reason.PERMISSION_DENIED,
        "The operator must add its CA to network.ca_file, or its HTTP URL to network.mirrors.",
    ),
    (r"unsupported|is blocked", Reason.INVALID_FIELD, ""),
)
"""Messages of skopeo that another attempt would not change. It has no exit codes for them."""


@dataclass(frozen=True, slots=True)
class _Source:
    """An image, the content of a containers-auth.json(5) file for it, and how its helpers run."""

    image: ImageReference
    auth: bytes
    limits: HelperLimits
    env: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pull:
    """The layers of one image. `found` has the directory and bytes of the cached ones, by index."""

    run: StagingContext
    source: _Source
    description: ImageDescription
    layers: list[DirectorySpec]
    has_owners: bool
    found: dict[int, tuple[Path, int]]

    @property
    def missing(self) -> list[int]:
        return [index for index in range(len(self.layers)) if index not in self.found]

    @property
    def cached_bytes(self) -> int:
        return sum(size for _, size in self.found.values())


class ImageStep:
    """The staging step for `run.image`. `devices` has the node's accelerators by index."""

    def __init__(
        self,
        settings: ImageSettings,
        sandbox: Sandbox,
        cache: DirectoryCache,
        devices: Mapping[int, Device],
    ) -> None:
        self._devices = devices
        self._settings = settings
        self._sandbox = sandbox
        self._cache = cache

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Resolve the image's tag, report the digest, and pull the image unless it is cached."""
        execution = run.command.execution
        if not execution.image:
            return prepared
        image = parse_image(execution.image)
        if image is None:
            raise invalid("run.image", "is not an image reference")
        devices = [self._devices[i] for i in run.command.devices if i in self._devices]
        if devices:
            edits = await asyncio.to_thread(device_edits, devices, self._settings.cdi_directories)
            prepared = changed(prepared, device_edits=edits)
        scope, auths = self._credentials(run, image)
        if project_of(run.command.task) in self._sandbox.policy.by_project:
            scope = "project"  # Other projects may be unable to reach the registry.
        limits = HelperLimits.of(run.command, "run.image", MIN_TRANSFER_BYTES)
        env = self._skopeo_variables(run, limits)
        source = _Source(image, json.dumps({"auths": auths}).encode(), limits, env)
        manifest = b""
        if not image.digest:
            run.progress(StagingProgress(ProgressStep.RESOLVING, "run.image"))
            # For a multi-architecture image this is the index, which is the same on every node.
            manifest = await self._inspect(source, "--raw")
            image = changed(image, digest=digest_of(manifest))
        elif execution.image_pull_secret:
            manifest = await self._check_access(source)
        run.pin_image(image.digest)
        has_owners = self._sandbox.has_image_users
        is_shared = scope != "project"
        describe = partial(self._describe, replace(source, image=image), manifest)
        identity = ("manifest", scope, str(image), digest_of(source.auth))
        spec = DirectorySpec("run.image", identity, is_shared=is_shared, is_sealed=True)
        entry = await self._cache.get(run, spec, describe)
        description: ImageDescription = msgspec.json.decode(
            (entry / "image.json").read_bytes(), type=ImageDescription
        )
        # Anyone can name any digest in a manifest on a registry of their own. Colleagues have
        # different credentials for one registry, which grants access by repository.
        location = image.registry if is_shared else f"{image.registry}/{image.path}"
        origin = ("layer", scope, location, "all owners" if has_owners else "one owner")
        pull = _Pull(
            run=run,
            source=replace(source, image=changed(image, digest=description.digest)),
            description=description,
            layers=[replace(spec, identity=(*origin, each)) for each in description.chain_ids()],
            has_owners=has_owners,
            found={},
        )
        layers = await self._find_or_pull(pull)
        process = description.process
        unpacked = Image(
            digest=image.digest,
            rootfs=tuple(str(layer / "files") for layer in reversed(layers)),
            entrypoint=process.entrypoint or (),
            command=process.cmd or (),
            env={name: value for name, _, value in (e.partition("=") for e in process.env or ())},
            user=run.command.execution.user or process.user,
            working_dir=process.working_dir,
            stop_signal=signal_number(process.stop_signal),
            has_owners=has_owners,
        )
        return changed(prepared, image=unpacked)

    def _skopeo_variables(self, run: StagingContext, limits: HelperLimits) -> dict[str, str]:
        env = self._sandbox.variables(proxy_user(run.command))
        env["GOMAXPROCS"] = str(limits.workers)  # Skopeo sizes its buffers by the host's cores.
        if self._sandbox.site.mirrors:  # It reads them from its home.
            env |= {"HOME": SITE_DIRECTORY, "XDG_DATA_HOME": TMP}
        return env

    def _credentials(self, run: StagingContext, image: ImageReference) -> tuple[str, object]:
        """Return who may share the cached image, and the `auths` of an authentication file."""
        settings = self._settings
        if name := run.command.execution.image_pull_secret:
            return "project", _auths_of_secret(run.secrets.get(name, "").strip(), image.registry)
        project = TaskName.parse(run.command.task).project
        may_use = project in settings.auth_projects
        if not settings.auth_projects:
            may_use = run.command.at_home or not run.command.is_guest
        elif "*" in settings.auth_projects:
            may_use |= federation_of(project) == OWN_FEDERATION
        if not (settings.auth_file and may_use):
            return "public", {}
        try:
            return "operator", json.loads(Path(settings.auth_file).read_bytes())["auths"]
        except OSError, ValueError, LookupError, TypeError:
            raise OSError(0, "images.auth_file is not a readable JSON file with `auths`") from None

    async def _check_access(self, source: _Source) -> bytes:
        """Return the manifest, or raise the registry's refusal.

        Without an answer, return b"". The cache then serves only credentials that were accepted.
        """
        try:
            async with asyncio.timeout(ACCESS_CHECK_S):
                return await self._inspect(source, "--raw")
        except TimeoutError:
            return b""
        except IntertieError as exc:
            if exc.reason is not Reason.UNREACHABLE:
                raise
            return b""

    async def _describe(self, source: _Source, manifest: bytes, entry: Path) -> None:
        manifest = manifest or await self._inspect(source, "--raw")
        if digest_of(manifest) == source.image.digest and (digest := choose_platform(manifest)):
            source = replace(source, image=changed(source.image, digest=digest))
            manifest = await self._inspect(source, "--raw")
        if digest_of(manifest) != source.image.digest:
            raise registry_error(source.image, "its manifest does not match this digest")
        description = describe_image(manifest, await self._inspect(source, "--config"))
        (entry / "image.json").write_bytes(msgspec.json.encode(description))

    async def _find_or_pull(self, pull: _Pull) -> list[Path]:
        """Return the cache entries of all layers, the lowest first."""
        await self._find_layers(pull)
        if pull.missing:
            top = pull.layers[-1]
            spec = replace(top, identity=("download", *top.identity), is_resumable=True)
            async with self._cache.write(pull.run.command, spec, pull.run.progress) as (draft, _):
                await self._pull(pull, draft)
            await self._cache.evict(draft)
        return [pull.found[index][0] for index in sorted(pull.found)]

    async def _find_layers(self, pull: _Pull) -> None:
        for index in pull.missing:
            if layer := await self._cache.find(pull.run, pull.layers[index]):
                pull.found[index] = layer

    async def _pull(self, pull: _Pull, entry: Path) -> None:
        """Put the missing layers into the cache. Only complete blobs outlast a failure."""
        await self._find_layers(pull)  # This run may have waited for another's pull.
        if not pull.missing:
            return
        layout = entry / "layout"
        new = entry / "layers"
        layout.mkdir(exist_ok=True)
        try:
            await self._download(pull, layout)
            await self._unpack(pull, layout, new)
            for index in pull.missing:
                move = partial(_move_layer, new / str(index))
                layer = await self._cache.get(pull.run, pull.layers[index], move)
                pull.found[index] = (layer, 0)
        except CallerError:
            await asyncio.to_thread(remove_tree, str(layout))  # There is nothing to resume.
            raise
        finally:
            await asyncio.to_thread(remove_tree, str(new))

    async def _download(self, pull: _Pull, layout: Path) -> None:
        source = pull.source
        blobs = [unpack.blob_path(digest) for digest, _ in pull.description.layers]
        needed = {blob for index, blob in enumerate(blobs) if index not in pull.found}
        arguments = (
            *("copy", "--quiet", "--remove-signatures", "--dest-oci-accept-uncompressed-layers"),
            *(*self._tls_options(source, "--src-tls-verify"), "--src-authfile=/dev/stdin"),
            *(f"docker://{source.image}", f"oci:{unpack.LAYOUT}:image"),
        )
        mounts = (Mount(source=str(layout), target=unpack.LAYOUT, writable=True),)
        wrapper = ("sh", "-ec", _SKIP_BLOBS, " ".join(set(blobs) - needed))
        for delay_s in (*RETRY_DELAYS_S, None):
            try:
                await with_size_limit(
                    self._skopeo(source, arguments, mounts, wrapper),
                    layout,
                    pull.run,
                    "run.image: downloading",
                    max_bytes=self._settings.max_bytes,
                    cache_bytes=self._cache.max_bytes,
                    step=StagingProgress(ProgressStep.DOWNLOADING, "run.image"),
                    stall_s=STALL_S,
                )
                break
            except IntertieError as exc:
                if exc.reason is not Reason.UNREACHABLE or delay_s is None:
                    raise
            await asyncio.sleep(delay_s)

    async def _unpack(self, pull: _Pull, layout: Path, new: Path) -> None:
        """Unpack each missing layer into a directory of `new`, then remove the download."""
        request = unpack.UnpackRequest(
            layers=pull.description.layers,
            missing=pull.missing,
            directories=pull.description.directories,
            user=pull.description.process.user,
            has_owners=pull.has_owners,
        )
        mounts = await asyncio.to_thread(_layer_mounts, pull, new, self._sandbox.helper_uid)
        written = 0

        def on_line(line: str) -> None:
            nonlocal written
            if re.fullmatch("[0-9]{1,30}", line):
                written = max(written, int(line))

        helper = self._sandbox.run_helper(
            (sys.executable, "-P", "-m", unpack.__name__),
            limits=pull.source.limits,
            mounts=(*mounts, Mount(source=str(layout), target=unpack.LAYOUT)),
            stdin=msgspec.json.encode(request),
            network=False,
            on_line=on_line,
            as_root=pull.has_owners,
        )
        result = await with_size_limit(
            helper,
            lambda: pull.cached_bytes + written,
            pull.run,
            "run.image: unpacking",
            max_bytes=self._settings.max_bytes,
            cache_bytes=self._cache.max_bytes,
            step=StagingProgress(ProgressStep.UNPACKING, "run.image"),
            stall_s=STALL_S,
        )
        await asyncio.to_thread(remove_tree, str(layout))
        if result.code == unpack.NODE_FAILED:
            raise error(Reason.UNREACHABLE, f"run.image: {error_output(result)[-700:]}.")
        if result.code:
            raise invalid("run.image", error_output(result)[-700:])

    def _tls_options(self, source: _Source, option: str) -> list[str]:
        """`--tls-verify=true` would override `insecure` of a mirror in registries.conf."""
        # As in Docker, a registry on the node itself needs no TLS: its traffic crosses no network.
        registry = source.image.registry
        is_local = registry.partition(":")[0] in ("localhost", "127.0.0.1")
        return [f"{option}=false"] if is_local else []

    async def _inspect(self, source: _Source, what: str) -> bytes:
        options = (*self._tls_options(source, "--tls-verify"), "--authfile=/dev/stdin", "--no-tags")
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                arguments = ("inspect", what, *options, f"docker://{source.image}")
                return await self._skopeo(source, arguments)
        except TimeoutError:
            raise registry_error(source.image, f"no answer in {QUERY_TIMEOUT_S}s") from None

    async def _skopeo(
        self,
        source: _Source,
        arguments: tuple[str, ...],
        mounts: tuple[Mount, ...] = (),
        wrapper: tuple[str, ...] = (),
    ) -> bytes:
        paths = (HOST_DIRECTORY / name for name in _HOST_CONFIGURATION)
        host = [
            Mount(source=str(path), target=f"/etc/containers/{path.name}")
            for path in paths
            if path.exists()
        ]
        skopeo = str(Path(program("skopeo")).resolve())
        result = await self._sandbox.run_helper(
            (*wrapper, skopeo, "--insecure-policy", "--tmpdir=/tmp", *arguments),
            limits=source.limits,
            env=source.env,
            mounts=(*host, *mounts),
            stdin=source.auth,
        )
        if result.code:
            remedy = self._sandbox.settings.egress_remedy
            raise registry_error(source.image, error_output(result), remedy)
        return result.stdout


def _layer_mounts(pull: _Pull, new: Path, uid: int | None) -> list[Mount]:
    """Create the directories of the missing layers. The cached ones are read-only. Blocks."""
    remove_tree(str(new))
    paths = {index: layer / "files" for index, (layer, _) in pull.found.items()}
    for index in pull.missing:
        paths[index] = new / str(index)
        paths[index].mkdir(parents=True)
        for directory in (new, paths[index]):
            directory.chmod(0o755)
        os.mknod(paths[index] / WHITEOUT, stat.S_IFCHR)
        os.chown(paths[index] / WHITEOUT, uid or -1, uid or -1)
    return [
        Mount(source=str(path), target=f"{unpack.LAYERS}/{index}", writable=index not in pull.found)
        for index, path in paths.items()
    ]


async def _move_layer(layer: Path, entry: Path) -> None:
    await asyncio.to_thread(layer.rename, entry / "files")


def registry_error(image: ImageReference, output: str, egress_remedy: str = "") -> IntertieError:
    """Turn skopeo's error output into the user's error, or else into UNREACHABLE."""
    fatal = _FATAL.search(output)
    detail = (fatal[1].replace('\\"', '"') if fatal else output.strip())[-600:]
    message = f"run.image: cannot pull {image}: {detail}."
    for pattern, reason, remedy in _USER_ERRORS:
        if re.search(pattern, detail.replace(f"/{image.path}", "")):
            return error(reason, message, remedy=remedy)
    if egress_remedy:
        return error(Reason.UNREACHABLE, message, remedy=egress_remedy)
    remedy = (
        "If the registry is private, the operator must allow it in the node's "
        "sandbox.allow_egress, or in the region's network.project_egress."
    )
    if "lookup " in detail:  # A sandbox's /etc/hosts omits the names that it may not reach.
        return error(Reason.UNREACHABLE, message, remedy=f"Check the name. {remedy}")
    return error(Reason.UNREACHABLE, message, remedy=remedy if "refused" in detail else "")


def _auths_of_secret(secret: str, registry: str) -> Mapping[str, object]:
    """Only `auths` is used, because the other keys of a Docker config.json name programs to run."""
    if ":" in secret and not secret.startswith("{"):
        return {registry: {"auth": base64.b64encode(secret.encode()).decode()}}
    try:
        entries = json.loads(secret)["auths"].items()
        return {name: _with_auth(entry) for name, entry in entries}
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise invalid(
            "run.image_pull_secret", "must hold USER:PASSWORD, or a Docker config.json with `auths`"
        ) from None


def _with_auth(entry: Mapping[str, str]) -> Mapping[str, str]:
    """Kubernetes secrets may have `username` and `password`, which skopeo does not read."""
    pair = f"{entry.get('username', '')}:{entry.get('password', '')}"
    return {"auth": base64.b64encode(pair.encode()).decode(), **entry}
