"""Pull the image of a run with skopeo, and unpack it with umoci (docs/tasks/environments.md).

Both run in the sandbox, so they obey the egress policy and a hostile image cannot reach the host.
A cache entry holds the root file system and the configuration of one digest.
"""

import asyncio
import base64
import hashlib
import json
import platform
import re
import signal
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from edge_agent.devices.cdi import device_edits
from edge_agent.domain.settings import ImageSettings
from edge_agent.run_files.directory_cache import DirectoryCache
from edge_agent.run_files.steps import Image, Mount, Prepared, StagingContext
from edge_agent.run_files.tree_pool import remove_tree
from edge_agent.sandbox.image_files import create_directories, restore_owners
from edge_agent.sandbox.limits import MIN_TRANSFER_BYTES, HelperLimits
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.software.limits import error_output, with_size_limit
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.images import ImageReference, parse_image
from intertie.model.names import TaskName
from intertie.model.pool import Device
from intertie.model.run_conditions import ProgressStep, StagingProgress

QUERY_TIMEOUT_S = 60
STALL_S = 300
MAX_STRINGS = 250
RETRY_DELAYS_S = (1, 3)

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_MAX_USER_CHARS = 512
_ENTRY = "/intertie/image"
_HOST_CONFIGURATION = ("registries.conf", "registries.conf.d", "certs.d")
_FATAL = re.compile(r'level=fatal msg="(?:Error parsing image name \\"\S*\\": )?(.*)"')
_LIST_ESCAPES = (
    f'for blob in {_ENTRY}/layout/blobs/*/*; do tar -tf "$blob"; done 2>/dev/null'
    ' | grep -Em1 "(^|/)[.][.](/|$)" & "$@" >&2; code=$?; wait; exit $code'
)
"""Prints the first path with `..` while its arguments run. umoci confines such a path silently."""
_WRONG_ARCHITECTURE = "Use a multi-architecture image, or set resources.architecture."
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
    (r"no image found in", Reason.INVALID_FIELD, _WRONG_ARCHITECTURE),
    (
        r"HTTP response to HTTPS|x509: ",
        Reason.PERMISSION_DENIED,
        "The operator must trust the registry's CA, or list it in images.insecure_registries.",
    ),
    (r"unsupported|is blocked", Reason.INVALID_FIELD, ""),
)
"""Messages of skopeo that another attempt would not change. It has no exit codes for them."""


class _Process(msgspec.Struct, rename="pascal"):
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    stop_signal: str = ""
    volumes: dict[str, object] | None = None


class _Configuration(msgspec.Struct):
    """The part of an image's configuration that a node uses (OCI Image Format, config.md)."""

    architecture: str = ""
    os: str = ""
    config: _Process | None = None


@dataclass(frozen=True, slots=True)
class _Source:
    """An image, the content of a containers-auth.json(5) file for it, and its helpers' limits."""

    image: ImageReference
    auth: bytes
    limits: HelperLimits

    @property
    def env(self) -> dict[str, str]:
        """Skopeo and umoci would size their buffers by the host's cores."""
        return {"GOMAXPROCS": str(self.limits.workers)}


def node_architecture() -> str:
    """Return this machine's CPU architecture as images name it."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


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
        limits = HelperLimits.of(run.command, "run.image", MIN_TRANSFER_BYTES)
        source = _Source(image, json.dumps({"auths": auths}).encode(), limits)
        if not image.digest:
            run.progress(StagingProgress(ProgressStep.RESOLVING, "run.image"))
            # For a multi-architecture image this is the index, which is the same on every node.
            manifest = await self._inspect(source, "--raw")
            image = changed(image, digest=f"sha256:{hashlib.sha256(manifest).hexdigest()}")
        run.pin_image(image.digest)
        has_owners = self._sandbox.has_image_users
        entry = await self._cache.get(
            run,
            "run.image",
            ("image", scope, str(image), "all owners" if has_owners else "one owner"),
            partial(self._pull, run, _Source(image, source.auth, limits), has_owners=has_owners),
            shared=scope != "project",
            resume=True,
        )
        process: _Process = msgspec.json.decode(
            (entry / "process.json").read_bytes(), type=_Process
        )
        unpacked = Image(
            digest=image.digest,
            rootfs=str(entry / "files" / "rootfs"),
            entrypoint=process.entrypoint or (),
            command=process.cmd or (),
            env={name: value for name, _, value in (e.partition("=") for e in process.env or ())},
            user=run.command.execution.user or process.user,
            working_dir=process.working_dir,
            stop_signal=_signal_number(process.stop_signal),
            has_owners=has_owners,
        )
        return changed(prepared, image=unpacked)

    def _credentials(self, run: StagingContext, image: ImageReference) -> tuple[str, object]:
        """Return who may share the cached image, and the `auths` of an authentication file."""
        settings = self._settings
        if name := run.command.execution.image_pull_secret:
            return "project", _auths_of_secret(run.secrets.get(name, "").strip(), image.registry)
        project = TaskName.parse(run.command.task).project
        if not settings.auth_file or project not in (settings.auth_projects or (project,)):
            return "public", {}
        try:
            return "operator", json.loads(Path(settings.auth_file).read_bytes())["auths"]
        except (OSError, ValueError, LookupError, TypeError):
            raise OSError(0, "images.auth_file is not a readable JSON file with `auths`") from None

    async def _pull(
        self, run: StagingContext, source: _Source, entry: Path, *, has_owners: bool
    ) -> None:
        process = _process_of(await self._inspect(source, "--config"))
        files = entry / "files"
        files.mkdir(exist_ok=True)
        mounts = (Mount(source=str(files), target=_ENTRY, writable=True),)
        limit = partial(
            with_size_limit, max_bytes=self._settings.max_bytes, cache_bytes=self._cache.max_bytes
        )
        layout = f"{_ENTRY}/layout:image"
        # umoci cannot read zstd layers, so skopeo converts them.
        copy = (
            *("copy", "--quiet", "--remove-signatures", "--dest-compress-format=gzip"),
            *(f"--src-tls-verify={self._verifies(source)}", "--src-authfile=/dev/stdin"),
        )
        unpack = ("umoci", "--log=error", "raw", "unpack", "--rootless", "--image", layout)
        try:
            await asyncio.to_thread(remove_tree, str(files / "rootfs"))
            for delay_s in (*RETRY_DELAYS_S, None):
                arguments = (*copy, f"docker://{source.image}", f"oci:{layout}")
                download = self._skopeo(source, arguments, mounts)
                try:
                    step = StagingProgress(ProgressStep.DOWNLOADING, "run.image")
                    await limit(
                        download, files, run, "run.image: downloading", step=step, stall_s=STALL_S
                    )
                    break
                except IntertieError as exc:
                    if exc.reason is not Reason.UNREACHABLE or delay_s is None:
                        raise
                await asyncio.sleep(delay_s)
            helper = self._sandbox.run_helper(
                ("sh", "-c", _LIST_ESCAPES, "sh", *unpack, f"{_ENTRY}/rootfs"),
                limits=source.limits,
                env=source.env,
                mounts=mounts,
                network=False,
            )
            step = StagingProgress(ProgressStep.UNPACKING, "run.image")
            result = await limit(helper, files / "rootfs", run, "run.image: unpacking", step=step)
            if path := result.stdout.decode(errors="replace").strip()[:200]:
                raise invalid("run.image", f"has a layer with the unsafe path {path!r}")
            if result.code:
                detail = error_output(result).lstrip("\u2a2f ")[-500:]
                raise invalid("run.image", f"has a layer that cannot be unpacked: {detail}")
            await _complete_in_thread(files / "rootfs", process, has_owners=has_owners)
        except CallerError:
            await asyncio.to_thread(remove_tree, str(files))  # There is nothing to resume.
            raise
        except BaseException:  # Only the download is resumed. These files may still be setuid.
            await asyncio.to_thread(remove_tree, str(files / "rootfs"))
            raise
        await asyncio.to_thread(remove_tree, str(files / "layout"))
        (entry / "process.json").write_bytes(msgspec.json.encode(process))

    def _verifies(self, source: _Source) -> bool:
        # As in Docker, a registry on the node itself needs no TLS: its traffic crosses no network.
        registry = source.image.registry
        is_local = registry.partition(":")[0] in ("localhost", "127.0.0.1")
        return not is_local and registry not in self._settings.insecure_registries

    async def _inspect(self, source: _Source, what: str) -> bytes:
        options = (f"--tls-verify={self._verifies(source)}", "--authfile=/dev/stdin", "--no-tags")
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                arguments = ("inspect", what, *options, f"docker://{source.image}")
                return await self._skopeo(source, arguments)
        except TimeoutError:
            raise registry_error(source.image, f"no answer in {QUERY_TIMEOUT_S}s") from None

    async def _skopeo(
        self, source: _Source, arguments: tuple[str, ...], mounts: tuple[Mount, ...] = ()
    ) -> bytes:
        paths = (Path("/etc/containers", name) for name in _HOST_CONFIGURATION)
        host = [Mount(source=str(path), target=str(path)) for path in paths if path.exists()]
        result = await self._sandbox.run_helper(
            ("skopeo", "--insecure-policy", "--tmpdir=/tmp", *arguments),
            limits=source.limits,
            env=source.env,
            mounts=(*host, *mounts),
            stdin=source.auth,
        )
        if result.code:
            remedy = self._sandbox.settings.egress_remedy
            raise registry_error(source.image, error_output(result), remedy)
        return result.stdout


async def _complete_in_thread(rootfs: Path, process: _Process, *, has_owners: bool) -> None:
    """Outlast a cancellation: the thread may be root, and must not meet the next unpacker."""
    work = asyncio.create_task(asyncio.to_thread(_complete, rootfs, process, has_owners=has_owners))
    try:
        await asyncio.shield(work)
    finally:
        await asyncio.wait([work])


def _complete(rootfs: Path, process: _Process, *, has_owners: bool) -> None:
    if rootfs.is_symlink() or not rootfs.is_dir():
        raise invalid("run.image", "has a layer that replaces its root directory")
    if has_owners:
        restore_owners(str(rootfs), rootfs.stat().st_uid)
    paths = (process.working_dir, *(process.volumes or ()))
    create_directories(str(rootfs), paths, process.user, has_owners=has_owners)


def _signal_number(text: str) -> int:
    """Parse a `StopSignal`, such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`."""
    numbers = {name[3:]: int(number) for name, number in signal.Signals.__members__.items()}
    numbers |= {str(number): number for number in range(1, signal.NSIG)}
    for offset in range(1, signal.SIGRTMAX - signal.SIGRTMIN):
        numbers[f"RTMIN+{offset}"] = signal.SIGRTMIN + offset
        numbers[f"RTMAX-{offset}"] = signal.SIGRTMAX - offset
    try:
        return numbers[text.upper().removeprefix("SIG") or "TERM"]
    except KeyError:
        raise invalid("run.image", f"has the unknown StopSignal {text[:40]!r}") from None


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
    if "no such host" in detail:  # A private name may resolve on other nodes.
        return error(Reason.UNREACHABLE, message, remedy="Check the name of the registry.")
    remedy = "If the registry has a private address, the operator must allow it in allow_egress."
    return error(Reason.UNREACHABLE, message, remedy=remedy if "refused" in detail else "")


def _auths_of_secret(secret: str, registry: str) -> Mapping[str, object]:
    """Only `auths` is used, because the other keys of a Docker config.json name programs to run."""
    if ":" in secret and not secret.startswith("{"):
        return {registry: {"auth": base64.b64encode(secret.encode()).decode()}}
    try:
        entries = json.loads(secret)["auths"].items()
        return {name: _with_auth(entry) for name, entry in entries}
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise invalid(
            "run.image_pull_secret", "must hold USER:PASSWORD, or a Docker config.json with `auths`"
        ) from None


def _with_auth(entry: Mapping[str, str]) -> Mapping[str, str]:
    """Kubernetes secrets may have `username` and `password`, which skopeo does not read."""
    pair = f"{entry.get('username', '')}:{entry.get('password', '')}"
    return {"auth": base64.b64encode(pair.encode()).decode(), **entry}


def _process_of(configuration: bytes) -> _Process:
    try:
        image: _Configuration = msgspec.json.decode(configuration, type=_Configuration)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as exc:
        raise invalid("run.image", f"has an invalid configuration: {exc}") from None
    found, needed = f"{image.os}/{image.architecture}", f"linux/{node_architecture()}"
    if found != needed:
        description = f"is for {found[:40]}, but the node is {needed}."
        raise invalid("run.image", description, remedy=_WRONG_ARCHITECTURE)
    process = image.config or _Process()
    _check_process(process)
    _signal_number(process.stop_signal)
    return process


def _check_process(process: _Process) -> None:
    fields = {
        "User": (process.user,),
        "WorkingDir": (process.working_dir,),
        "Env": process.env or (),
        "Entrypoint": process.entrypoint or (),
        "Cmd": process.cmd or (),
        "Volumes": tuple(process.volumes or ()),
    }
    if sum(map(len, fields.values())) > MAX_STRINGS:
        raise invalid("run.image", f"has more than {MAX_STRINGS} variables and arguments")
    for name, texts in fields.items():
        if any("\0" in text for text in texts):
            raise invalid("run.image", f"has a NUL byte in the field {name} of its configuration")
    if any(text[:1] in "=" for text in fields["Env"]):
        raise invalid("run.image", "has a variable without a name in the field Env")
    if len(process.user) > _MAX_USER_CHARS:
        raise invalid("run.image", f"has more than {_MAX_USER_CHARS} characters in the field User")
