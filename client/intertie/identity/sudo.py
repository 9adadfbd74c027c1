"""Under sudo, work in a service's directory with the rights of its user.

That user can replace any path there with a link. The kernel then refuses whatever the user could
not do, so the code needs no checks of its own.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from intertie.errors import Reason, error

FileOwner = tuple[int, int]
"""A user ID and a group ID."""


def service_user(directory: Path) -> FileOwner | None:
    """If this process is root, return the other user who controls a directory, if there is one.

    That is the owner of a link on the way, or else of the directory or its nearest parent.
    """
    if os.geteuid() != 0:
        return None
    directory = directory.absolute()
    # Each entry is read once, from the top, so that a swap cannot hide its owner.
    found: dict[Path, os.stat_result] = {}
    with suppress(FileNotFoundError):
        for path in (*reversed(directory.parents), directory):
            found[path] = path.lstat()
    statuses = [each for each in found.values() if stat.S_ISLNK(each.st_mode)]
    with suppress(KeyError, FileNotFoundError):
        statuses += [found[directory], directory.stat()]
    # A service that runs as root can have its directory in the home of the operator.
    operator = os.environ.get("SUDO_UID")
    if operator or directory not in found:
        statuses += [each for each in reversed(found.values()) if str(each.st_uid) != operator]
    return next(((each.st_uid, each.st_gid) for each in statuses if each.st_uid != 0), None)


@contextmanager
def acting_as(user: FileOwner | None) -> Iterator[None]:
    """Change the effective user of all threads for the context. None changes nothing.

    Raises:
        IntertieError: PERMISSION_DENIED if the context opens a file that the user may not.
    """
    if user is None:
        yield
        return
    import pwd  # Windows lacks it.

    uid, gid = user
    groups: list[int] = []
    home = "/"
    with suppress(KeyError):
        account = pwd.getpwuid(uid)
        gid = account.pw_gid
        groups = os.getgrouplist(account.pw_name, gid)
        home = account.pw_dir
    old_gid = os.getegid()
    old_groups = os.getgroups()
    old_home = str(Path.home())
    try:
        os.environ["HOME"] = home  # PostgreSQL's client looks for certificates there.
        os.setgroups(groups)
        os.setegid(gid)
        os.seteuid(uid)
        yield
    except PermissionError as exc:
        raise error(
            Reason.PERMISSION_DENIED,
            f"The directory belongs to the user with ID {uid}, who may not access {exc.filename}.",
            remedy="Check the owners and the symbolic links on that path.",
        ) from exc
    finally:
        os.seteuid(0)
        os.setegid(old_gid)
        os.setgroups(old_groups)
        os.environ["HOME"] = old_home
