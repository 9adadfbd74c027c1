"""Keep a guest running between test runs, which saves its boot.

Tests use the guest that INTERTIE_TEST_GUEST names. This command does too, or else `default`.
"""

import argparse
import os
import shutil
import subprocess
import sys

from tests.support.guest.image import RECIPES, X86_64, ensure_image
from tests.support.guest.machine import ROOT_USER, Guest, named_directory


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.guest", description=__doc__)
    parser.add_argument("action", choices=["build", "start", "sync", "shell", "stop"])
    parser.add_argument("script", nargs="?", help="what `shell` runs instead of a login shell")
    parser.add_argument("--user", default=ROOT_USER, help="the user of `shell`")
    parser.add_argument("--image", choices=list(RECIPES), default=X86_64.name)
    parser.add_argument("--user-mode", action="store_true", help="start User-mode Linux, not QEMU")
    arguments = parser.parse_intermixed_args()
    recipe = RECIPES[arguments.image]
    name = os.environ.get("INTERTIE_TEST_GUEST", "default")
    directory = named_directory(name)
    is_running = (directory / "guest.json").exists() and Guest(directory).is_running

    if arguments.action == "build":
        print(ensure_image(recipe).directory)
    elif arguments.action == "start":
        if not is_running:
            shutil.rmtree(directory, ignore_errors=True)
            Guest.boot(recipe, directory, user_mode=arguments.user_mode)
        print(f"export INTERTIE_TEST_GUEST={name}")
    elif not is_running:
        parser.error(f"the guest {name!r} is not running")
    elif arguments.action == "sync":
        Guest(directory).sync()
    elif arguments.action == "stop":
        Guest(directory).stop()
    else:
        script = [arguments.script] if arguments.script else []
        return subprocess.call([*Guest(directory).ssh_command(arguments.user), *script])
    return 0


if __name__ == "__main__":
    sys.exit(main())
