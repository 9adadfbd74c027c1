"""A directory tree with every kind of entry, and a way to compare two trees."""

import os
from pathlib import Path


def make_tree(root: Path) -> Path:
    """Create the sample tree at `root` and return `root`."""
    (root / "sub/empty").mkdir(parents=True)
    names = ("e1.pt", "a b\n*[x]\\", "-模型", "n" * 255, os.fsdecode(b"caf\xe9"), "\U0010fee9")
    for name in (*names, "sub/run.sh", ".hidden", "readonly"):
        (root / name).write_bytes(os.fsencode(name))
    (root / "zero").touch()
    (root / "sub/run.sh").chmod(0o750)
    (root / "readonly").chmod(0o400)
    os.utime(root / "e1.pt", ns=(1, 1_500_000_000_123_456_789))
    (root / "sub/best.pt").hardlink_to(root / "e1.pt")
    for name, target in {"last.pt": "e1.pt", "dir": "sub/", "loop": "loop", "etc": "/etc"}.items():
        (root / name).symlink_to(target)
    return root


def describe(root: Path) -> dict[str, object]:
    """Return everything about a tree that a transfer must preserve, by path."""
    entries: dict[str, object] = {}
    for parent, directories, files in os.walk(root):
        for path in (Path(parent, name) for name in directories + files):
            status, key = path.lstat(), str(path.relative_to(root))
            if path.is_symlink():
                entries[key] = path.readlink()
            elif path.is_file():
                entries[key] = (
                    path.read_bytes(),
                    status.st_mode,
                    status.st_mtime_ns,
                    status.st_nlink,
                )
            else:
                entries[key] = path.is_dir()
    return entries
