"""The images of test_images.py: each field of the configuration, and idioms of entrypoints."""

import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.support.registry import entry


@dataclass(frozen=True)
class ImageCase:
    """An image and how to run it.

    Attributes:
        config: The image's configuration.
        run: Fields of the task's `run` section.
        program: A program of this machine to add.
        code: Podman's exit code, so that a case cannot pass because it is broken on both sides.
        error: If podman cannot start the image, a part of Intertie's message.
        stop: Whether to stop it after it has printed `ready`.
        task: Other fields of the task. They must not change the result.
    """

    config: Mapping[str, Any]
    run: Mapping[str, Any] = field(default_factory=dict)
    program: str = ""
    code: int = 0
    error: str = ""
    stop: bool = False
    task: Mapping[str, Any] = field(default_factory=dict)


def _directory(name: str, **attributes: object) -> tuple[tarfile.TarInfo, bytes]:
    return entry(name, b"", type=tarfile.DIRTYPE, **attributes)


FILES = (
    entry("etc/group", b"root:x:0:\napp:x:1234:\nvideo:x:44:other,app\n", mode=0o664),
    entry("app/serve.sh", b'#!/bin/sh\necho serving "$@" in $(pwd -P)\n'),
    entry("app/root-only.sh", b"#!/bin/sh\n", mode=0o700),
    entry("current", type=tarfile.SYMTYPE, linkname="/app"),
    entry("tmp/model", b"in tmp\n"),
    _directory("var/tmp", mode=0o1777),
    entry("var/tmp/model", b"in var\n"),
    _directory("root", mode=0o700),
    _directory("data", uid=1234, gid=44, mode=0o770),
    entry("data/seed", b"seed\n", uid=70, gid=44, mode=0o640),
    entry("data/link", type=tarfile.LNKTYPE, linkname="data/seed", uid=70, gid=44, mode=0o640),
    entry("large-owner", b"large\n", uid=1_000_680_000, mode=0o600),
    entry(
        "drop.sh",
        b'#!/bin/sh\nif [ "$(id -u)" = 0 ]; then exec $DROP "$0" "$@"; fi\nexec "$@"\n',
    ),
)
"""The second layer of every image, above busybox."""
_WHO = "id -u; id -g; id -G"
_WEIGHTS = {"model_weights": [{"name": "weights", "uri": "file:weights.bin"}]}
_SERVE = {"WorkingDir": "/app", "Cmd": ["./serve.sh"]}
_ECHO = {"Entrypoint": ["echo", "entry"], "Cmd": ["default"]}


def script(text: str, **config: object) -> dict[str, Any]:
    """Return the configuration of an image whose command is a shell script."""
    return {"Cmd": ["sh", "-ec", text], **config}


def dropping(tool: str, text: str = _WHO) -> dict[str, Any]:
    """Return an image whose entrypoint restarts itself through `tool` while it is root."""
    return script(text, Entrypoint=["/drop.sh"], Env=["PATH=/usr/bin:/bin", f"DROP={tool}"])


def _trapping(signal: str, numbers: Sequence[int] = (2, 3, 10, 15, 37)) -> ImageCase:
    traps = "".join(f"trap 'echo got {number}; exit 0' {number}; " for number in numbers)
    text = f"{traps} mkfifo /idle; echo ready; while :; do read -t 1 <> /idle || :; done"
    return ImageCase(script(text, StopSignal=signal), stop=True)


FAST = {
    "workdir with weights": ImageCase(_SERVE, task=_WEIGHTS),
    "script replaces entrypoint": ImageCase(_ECHO, {"shell": True, "command": "cat /tmp/model"}),
    "stop signal": _trapping("SIGQUIT"),
    "gosu": ImageCase(dropping("gosu app", f"{_WHO}; cat ~/own; echo $USER"), program="gosu"),
}
SLOW = {
    "entrypoint and cmd": ImageCase(_ECHO),
    "entrypoint alone": ImageCase({"Entrypoint": ["echo", "a  b", "", "$HOME"]}),
    "command replaces cmd": ImageCase(_ECHO, {"command": ["--flag", "two words"]}),
    "entrypoint drops cmd": ImageCase(_ECHO, {"entrypoint": ["echo", "own"]}),
    "entrypoint removed": ImageCase(_ECHO, {"entrypoint": [""], "command": ["echo", "alone"]}),
    "shell form": ImageCase({"Entrypoint": ["/bin/sh", "-c", "echo $0"], "Cmd": ["unused"]}),
    "null fields": ImageCase(script("echo ok", Entrypoint=None, Env=None, Volumes=None)),
    "init as entrypoint": ImageCase(
        script("echo child; exit 7", Entrypoint=["catatonit", "--"]), program="catatonit", code=7
    ),
    "no command": ImageCase({}, error="set run.command"),
    "missing program": ImageCase({"Cmd": ["./absent"]}, error="run.cwd"),
    "forbidden program": ImageCase({"Cmd": ["/app/root-only.sh"], "User": "app"}, error="ermi"),
    "env": ImageCase(
        script('echo "$A|${B-unset}|$C|$D"', Env=["A=x=y z", "B=", "C=${A}", "D=1", "D=2"])
    ),
    "env replaced": ImageCase(script("echo $A $HOME", Env=["A=1", "HOME=/x"]), {"env": {"A": "2"}}),
    "own path": ImageCase({"Cmd": ["serve.sh"], "Env": ["PATH=/app:/bin"]}),
    "host name": ImageCase(script("env | grep -c ^HOSTNAME=$(hostname)")),
    "no workdir": ImageCase({"Cmd": ["app/serve.sh"]}, task=_WEIGHTS),
    "workdir with files": ImageCase(_SERVE, {"workdir": "."}),
    "workdir with command": ImageCase(_SERVE, {"command": ["./serve.sh", "x"]}, task=_WEIGHTS),
    "relative entrypoint": ImageCase(
        {"WorkingDir": "/app", "Entrypoint": ["./serve.sh"]}, {"command": ["x"], "workdir": "."}
    ),
    "workdir is missing": ImageCase(script("pwd; touch x", WorkingDir="/new/dir", User="app")),
    "workdir is a link": ImageCase({**_SERVE, "WorkingDir": "/current"}),
    "cwd": ImageCase(_SERVE, {"cwd": "/etc/", "command": ["pwd"], "workdir": "."}),
    "cwd is missing": ImageCase(_SERVE, {"cwd": "/absent"}, error="run.cwd"),
    "root": ImageCase(script(f"{_WHO}; echo $HOME; umask")),
    "user by name": ImageCase(script(f"{_WHO}; cat ~/own /data/seed", User="app")),
    "user by number": ImageCase(script(f"{_WHO}; echo $HOME", User="1234")),
    "user replaced by root": ImageCase(
        script(f"{_WHO}; echo $HOME; touch /etc/new", User="app"), {"user": "root"}
    ),
    "user replaced by another": ImageCase(script(f"{_WHO}; cat ~/own"), {"user": "app:video"}),
    "user replaced by none": ImageCase(script("true"), {"user": "absent"}, error="/etc/passwd"),
    "user and group": ImageCase(script(_WHO, User="app:video")),
    "user without account": ImageCase(script(f"{_WHO}; echo >> /etc/group", User="1001")),
    "large user": ImageCase(script(f"{_WHO}; cat /large-owner", User="1000680000")),
    "unknown user": ImageCase(script("true", User="absent"), error="not in its /etc/passwd"),
    "user is not root": ImageCase(script("touch /new || touch /etc/new", User="app"), code=1),
    "owners": ImageCase(script("stat -c '%n %u %g %a' /etc /tmp /data /data/* /home/app")),
    "chown": ImageCase(script("chown -R 65534:7 /data; stat -c %u:%g /data/seed")),
    "tmp": ImageCase(script("cat /tmp/model /var/tmp/model; touch /tmp/new", User="app")),
    "volumes": ImageCase(
        script(
            "cat /data/seed; touch /data/x /new/x", Volumes={"/data": {}, "/new": {}}, User="app"
        )
    ),
    "exposed port": ImageCase(script("httpd -p 80; echo bound", ExposedPorts={"80/tcp": {}})),
    "fields without effect": ImageCase(
        script("echo ok", Labels={"a": "b"}, ArgsEscaped=True, Memory=1, MemorySwap=1, CpuShares=2)
    ),
    "health check": ImageCase(script("echo ok", Healthcheck={"Test": ["CMD", "false"]})),
    "default stop signal": _trapping(""),
    "stop signal by number": _trapping("2"),
    "real-time stop signal": _trapping("SIGRTMIN+3"),
    "setpriv": ImageCase(
        dropping("/usr/bin/setpriv --reuid=1234 --regid=44 --clear-groups --bounding-set=-all"),
        program="setpriv",
    ),
    "chroot": ImageCase(dropping("/usr/bin/chroot --userspec=1234:44 /"), program="chroot"),
    "no way back to root": ImageCase(dropping("gosu app", "gosu root id"), program="gosu", code=1),
    "temporary file of a second user": ImageCase(
        dropping("gosu app", "stat -c %U $(mktemp)"), program="gosu"
    ),
}
_INSTALL = r"""
umask 022; mkdir -p /repo/p/DEBIAN; cd /repo
printf 'Package: p\nVersion: 1\nArchitecture: all\nMaintainer: m\nDescription: d\n' > Packages
cp Packages p/DEBIAN/control
printf '#!/bin/sh -e\nuseradd -m -u 700 service\n' > p/DEBIAN/postinst; chmod +x p/DEBIAN/postinst
dpkg-deb -b p >&2
printf 'Filename: p.deb\nSize: %s\nSHA256: %.64s\n' $(wc -c < p.deb) "$(sha256sum p.deb)" >>Packages
echo 'deb [trusted=yes] copy:/repo ./' > /etc/apt/sources.list
apt-get update >&2; apt-get install -y p >&2
"""
DEBIAN = {
    "su": ImageCase({}, {"command": ["su", "-", "redis", "-s", "/bin/sh", "-c", "id; pwd"]}),
    "runuser": ImageCase({}, {"command": ["/sbin/runuser", "-u", "nobody", "id"]}),
    "apt-get in setup": ImageCase(
        {}, {"setup": _INSTALL, "command": ["su", "service", "-c", "id; stat -c %U ~"]}
    ),
}
"""These share one Debian image."""


def _symlink(name: str, target: str) -> tuple[tarfile.TarInfo, bytes]:
    return entry(name, type=tarfile.SYMTYPE, linkname=target, uid=7)


def _link(name: str, target: str) -> tuple[tarfile.TarInfo, bytes]:
    return entry(name, type=tarfile.LNKTYPE, linkname=target)


TREE = (
    _directory("t"),
    _directory("t/dir", uid=70, gid=44, mode=0o750),
    _directory("t/dir/sub", mode=0o555),
    entry("t/dir/old", b"old", mtime=1_000),
    entry("t/dir/sub/deep", b"deep"),
    entry("t/file", b"file"),
    entry("t/pipe", type=tarfile.FIFOTYPE),
    _symlink("t/relative", "dir/sub/.."),
    _symlink("t/absolute", "/../t/dir"),
)
LIST_TREE = """for path in $(find /t | sort); do stat -c '%N %F %a %u %g' $path
    if [ -f $path ]; then stat -Lc '%h %Y' $path; cat $path; fi; done"""
LAYERS: Mapping[str, Sequence[Sequence[tuple[tarfile.TarInfo, bytes]]]] = {
    "unchanged": [[]],
    "whiteouts": [[entry("t/.wh.file"), entry("t/dir/.wh.sub"), entry("t/.wh.absent")]],
    "whiteout of a link": [[entry("t/.wh.absolute")]],
    "removed and added": [[entry("t/.wh.dir")], [_directory("t/dir"), entry("t/dir/new")]],
    "removed and added at once": [[entry("t/.wh.dir"), *TREE[1:3], entry("t/dir/sub/new")]],
    "opaque": [[TREE[1], entry("t/dir/.wh..wh..opq"), TREE[2], entry("t/dir/new")]],
    "opaque last": [[*TREE[1:3], entry("t/dir/sub/new"), entry("t/dir/.wh..wh..opq")]],
    "changed types": [[entry("t/dir", b"x"), _directory("t/file"), _directory("t/relative")]],
    "directory again": [[_symlink("t/dir", "file")], [_directory("t/dir")]],
    "repeated layer": [[entry("t/a")], [entry("t/.wh.a")], [entry("t/a")]],
    "hard link across layers": [[_link("t/second", "t/dir/sub/deep")]],
    "through links": [[entry("t/relative/a"), entry("t/absolute/b"), entry("t/absolute/.wh.old")]],
    "implicit parents": [[entry("t/dir/sub/new"), entry("t/a/b/" + "long" * 50)]],
    "120 layers": [[entry(f"t/{n}", b"x"), entry(f"t/.wh.{n - 3}")] for n in range(118)],
}
"""The layers above `TREE`."""
