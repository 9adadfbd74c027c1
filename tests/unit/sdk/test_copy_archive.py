"""What `task cp` does with the archive of a hostile node."""

import tarfile
from pathlib import Path

import pytest

from intertie.sdk.tunnel.archive import CopyResult, unpack


def header(name: str, kind: bytes = tarfile.REGTYPE, link: str = "", size: int = 0) -> bytes:
    member = tarfile.TarInfo(name)
    member.type = kind
    member.linkname = link
    member.size = size
    member.mode = 0o6755
    return member.tobuf(tarfile.GNU_FORMAT)


ROOT = header(".", tarfile.DIRTYPE)


def receive(archive: bytes, target: Path) -> CopyResult:
    result = CopyResult()
    unpack(iter([b"0\n", archive, bytes(1024), b""]).__next__, target, result)
    return result


HOSTILE = {
    "parent": ROOT + header("../victim"),
    "absolute": ROOT + header("/victim"),
    "a second name": header("asked", tarfile.DIRTYPE) + header("victim"),
    "through a local link": ROOT + header("up/victim"),
    "a local link as a directory": ROOT + header("up", tarfile.DIRTYPE),
    "hard link": ROOT + header("x", tarfile.LNKTYPE, "../victim"),
    "hard link through a link": ROOT + header("x", tarfile.LNKTYPE, "up/victim"),
    "truncated": ROOT + header("x", size=5_000),
    "negative size": ROOT + header("x", size=-512),
    "larger than the disk": ROOT + header("x", size=1 << 60),
    "huge header": ROOT + header("x", tarfile.XHDTYPE, size=1 << 40),
    "endless headers": ROOT + header("x", tarfile.GNUTYPE_LONGNAME) * 5_000,
    "garbage": ROOT + b"x" * 512,
    "empty": b"",
}


@pytest.mark.parametrize("case", HOSTILE)
def test_a_hostile_archive_changes_nothing(case: str, tmp_path: Path) -> None:
    (tmp_path / "victim").write_text("mine")
    (tmp_path / "out").mkdir()
    (tmp_path / "out/up").symlink_to("..")
    with pytest.raises((ValueError, OSError)):
        receive(HOSTILE[case], tmp_path / "out")
    assert (tmp_path / "victim").read_text() == "mine"
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["out", "up", "victim"]


def test_escaping_links_devices_and_setuid_bits_are_not_created(tmp_path: Path) -> None:
    links = {"self": ".", "a": "self/..", "b": "..", "c": "/etc", "d/ok": "../file"}
    archive = ROOT + header("file") + header("d", tarfile.DIRTYPE) + header("dev", tarfile.CHRTYPE)
    archive += b"".join(header(name, tarfile.SYMTYPE, link) for name, link in links.items())
    result = receive(archive + header("moved", tarfile.LNKTYPE, "d/ok"), tmp_path)
    assert [each.partition(":")[0] for each in result.skipped] == ["dev", "a", "b", "c", "moved"]
    assert (tmp_path / "d/ok").stat().st_mode & 0o7100 == 0o100


def test_hidden_files_and_repository_data_stay_out_of_a_directory_in_use(tmp_path: Path) -> None:
    (tmp_path / ".git/hooks").mkdir(parents=True)
    (tmp_path / ".git/config").write_text("mine")
    (tmp_path / "src").mkdir()
    (tmp_path / "src/main.py").touch()
    members = [
        ROOT,
        header(".git/hooks/pre-commit", size=512) + bytes(512),
        header("src/.GIT"),
        header("hooks", tarfile.SYMTYPE, "later/.git/hooks"),
        header("config", tarfile.LNKTYPE, ".git/config"),
        header(".envrc"),
        header("new", tarfile.DIRTYPE),
        header("new/result"),
        header("new/.git", tarfile.DIRTYPE),
    ]
    before = set(tmp_path.rglob("*"))

    def added() -> set[str]:
        return {str(path.relative_to(tmp_path)) for path in set(tmp_path.rglob("*")) - before}

    result = receive(b"".join(members), tmp_path)
    assert added() == {"new", "new/result", "new/.git"}
    assert len(result.skipped) == 5
    assert "hooks and configuration" in result.warnings[0]

    unpack(iter([b"0\n", *members, bytes(1024)]).__next__, tmp_path, CopyResult(), force=True)
    assert added() == {"new", "new/result", "new/.git", ".envrc"}
