"""The bundle on this host: all roles, and bad archives. It shares its build with the guests."""

import json
import platform
import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.services.test_service import SERVICE, call
from tests.support.guest.bundle import built_bundle
from tests.support.waiting import eventually_sync

OTHER_ARCHITECTURE = "aarch64" if platform.machine() == "x86_64" else "x86_64"


def shell(script: str, top: Path) -> tuple[int, str]:
    """Run a script beside an installation, and return its status and its output on one line."""
    env = {
        "PATH": f"{top}/bin:/usr/bin:/bin",
        "HOME": str(top.parent),
        "ARCHIVE": str(built_bundle(platform.machine())),
        "PYTHONHOME": "/nowhere",
    }
    script = f"[ ! -e profile ] || . ./profile; {script}"
    done = subprocess.run(
        ["sh", "-ec", script], cwd=top.parent, env=env, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout + " ".join(done.stderr.split())


def succeed(script: str, top: Path) -> str:
    status, text = shell(script, top)
    assert status == 0, text
    return text


@pytest.fixture(scope="module")
def top() -> Iterator[Path]:
    """Return an installation whose version is named `old`, in a path with a space."""
    with tempfile.TemporaryDirectory(prefix="my tools ") as directory:
        Path(directory).chmod(0o755)
        top = Path(directory, "intertie")
        rename = "cd intertie; mv versions/* versions/old; ln -sfn versions/old/bin bin"
        succeed(f'tar -xf "$ARCHIVE"; {rename}', top)
        yield top


def test_checksum_size_and_components(top: Path) -> None:
    archive = built_bundle(platform.machine())
    succeed('cd "${ARCHIVE%/*}"; sha256sum --check "$ARCHIVE.sha256"', top)
    assert archive.stat().st_size < 300e6
    components = json.loads(Path(f"{archive}.components.json").read_text())
    assert {"python", "grpcio", "crun", "libc6"} <= {each["name"] for each in components}
    for each in components:
        assert all(each[field] for field in ("version", "licence", "source")), each
        assert (top / "versions/old" / each["licence_files"]).exists(), each


def test_alerts_dashboard_and_runbooks_are_included(top: Path) -> None:
    for name in ("prometheus/alerts.yml", "grafana/intertie.json"):
        assert (top / "bin/../deploy" / name).is_file()
    assert (top / "bin/../docs/operate/runbooks.md").is_file()


def test_nothing_needs_more_of_the_host_than_glibc_2_28(top: Path) -> None:
    script = """find intertie -path '*/lib/intertie/lib' -prune -o -type f \\
        \\( -name '*.so*' -o -path '*/bin/*' \\) -exec readelf -V {} + 2>/dev/null || true"""
    assert max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", succeed(script, top)))) <= 28


def test_python_is_complete_after_pruning(top: Path) -> None:
    modules = [path.name.partition(".")[0] for path in top.glob("versions/old/lib/*/lib-dynload/*")]
    modules.remove("_tkinter")  # It needs X11.
    modules += ["asyncpg", "pyarrow.parquet", "matplotlib.backends.backend_pdf", "ssl"]
    code = f"import {', '.join(modules)}; assert ssl.create_default_context().get_ca_certs()"
    succeed(f"python3 -I -c '{code}'", top)


def test_one_archive_is_a_federation_a_region_a_node_and_a_client(top: Path) -> None:
    home = top.parent
    (home / "site").mkdir()
    (home / "site/index.html").write_text("hello")
    (home / "service.yaml").write_text(SERVICE.replace("/usr/bin/", ""))
    run = "{command: [sleep, '600'], setup: intertie --help && pip -V}"
    (home / "task.yaml").write_text(f"name: idle\nrun: {run}")
    try:
        started = succeed("intertie dev up --agents 1", top)
        (home / "profile").write_text(re.findall(r"export INTERTIE_CONFIG=.*", started)[0])
        deployed = succeed("intertie service deploy service.yaml", top)
        (key,) = re.findall(r"export INTERTIE_API_KEY=(\S+)", deployed)
        (curl,) = re.findall(r"curl .*", deployed)
        eventually_sync(lambda: call(curl, key) == "hello 200", what="an answer")
        running = succeed(f"grep -hs '{top}/.*/lib/intertie/' /proc/[0-9]*/maps || true", top)
        assert {"etcd", "haproxy", "slirp4netns"} <= set(re.findall(r"/(\w+)\n", running))

        task = succeed("intertie submit task.yaml --allow-submit -o name", top).split()[0]
        eventually_sync(lambda: "pip " in shell(f"intertie task logs {task}", top)[1], what="setup")
        assert "rsync" in succeed(f"intertie task ssh {task} -- rsync --version", top)
        lent = "/dev/bin/intertie task list"  # what a task with an image gets
        succeed(f"intertie task exec {task} -- {lent}", top)
    finally:
        shell("intertie dev down", top)


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("intertie server upgrade missing.tar.gz", "No such file"),
        ('head -c 9000000 "$ARCHIVE" > cut; intertie server upgrade cut', "Unexpected EOF"),
        ('touch a; cp "$ARCHIVE.sha256" a.sha256; intertie server upgrade a', "does not match"),
        ("tar -czf other /etc/hosts; intertie server upgrade other", "is not a bundle"),
        ('flock intertie/lock intertie server upgrade "$ARCHIVE"', "is used by process"),
        ('setpriv --reuid=65534 intertie server upgrade "$ARCHIVE"', "belongs to the user"),
        (
            'head -c 9000000 "$ARCHIVE" | tar -xz --one-top-level=d || d/*/*/*/bin/intertie',
            "is incomplete",
        ),
        (
            """unshare --mount sh -ec 'mount --bind -o noexec intertie intertie
            sh intertie/bin/intertie version'""",
            "without noexec",
        ),
        (
            """mkdir small; unshare --mount sh -ec 'mount -t tmpfs -o size=50m,mode=755 none small
            mkdir -p small/versions/old; mount --bind intertie/versions/old small/versions/old
            cp -P intertie/bin small; small/bin/intertie server upgrade "$ARCHIVE"'""",
            "No space left on device",
        ),
    ],
)
def test_bad_input_leaves_the_old_version(top: Path, script: str, message: str) -> None:
    status, text = shell(script, top)
    assert status != 0
    assert message in text
    assert "Traceback" not in text
    assert [path.name for path in (top / "versions").iterdir()] == ["old"]
    succeed("intertie --help", top)


def test_the_other_architecture_is_refused(top: Path) -> None:
    _, text = shell(f"intertie server upgrade '{built_bundle(OTHER_ARCHITECTURE)}'", top)
    assert f"this bundle is for {OTHER_ARCHITECTURE}" in text
    assert [path.name for path in (top / "versions").iterdir()] == ["old"]


def test_an_upgrade_that_was_killed_can_be_repeated(top: Path) -> None:
    (site,) = top.glob("versions/old/lib/*/site-packages")
    (site / "mine-1.dist-info").mkdir()
    (site / "mine-1.dist-info/METADATA").write_text("Name: mine\n")
    script = """
        setsid intertie server upgrade "$ARCHIVE" &
        until [ -d intertie/versions/.unfinished/intertie ]; do sleep 0.1; done
        kill -9 -$!; intertie --help
    """
    succeed(script, top)
    assert (top / "bin").resolve().parent.name == "old"

    text = succeed('umask 077; intertie server upgrade "$ARCHIVE"', top)
    new = (top / "bin").resolve().parent
    assert sorted(path.name for path in (top / "versions").iterdir()) == [new.name, "old"]
    assert text.endswith("again: mine")
    succeed("setpriv --reuid=65534 intertie --help", top)
