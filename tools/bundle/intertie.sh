#!/bin/sh
# The `intertie` command of the bundle. It checks what Python could not report by itself.

fail() {
    echo "intertie: $1" >&2
    exit 126
}

# Python gets the real path, so a running process keeps its version during an upgrade.
script=$(command -p readlink -f "$0")
root=${script%/bin/intertie}
top=${root%/versions/*}

# Units try a new version only while `intertie server upgrade` holds its lock. If that command is
# killed, they return to this version at their next start.
if [ -n "${NOTIFY_SOCKET:-}" ] && [ -L "$top/trial" ]; then
    "$root/lib/intertie/bin/flock" --nonblock --shared --conflict-exit-code 75 "$top/lock" true
    [ $? = 75 ] && root=$(command -p readlink -f "$top/trial/..")
fi

machine=$(command -p uname -m)
[ "$machine" = @ARCHITECTURE@ ] ||
    fail "this bundle is for @ARCHITECTURE@. Use the archive for $machine."
case $(command -p getconf GNU_LIBC_VERSION 2>/dev/null) in
"glibc 2."? | "glibc 2.1"? | "glibc 2.2"[0-7] | "")
    fail "this bundle needs glibc 2.28 or newer. Run it in a container of a newer distribution." ;;
esac
case $root in
*[:\;\$]*) fail "a search path cannot name $root. Move it to a path without : ; and \$." ;;
esac
# This is the last file of the archive.
[ "$(command -p tail -n 1 "$root/components.json" 2>/dev/null)" = "]" ] ||
    fail "$root is incomplete. Check the archive's checksum and the free space, and unpack it again."
[ -x "$root/bin/python3" ] ||
    fail "programs in $root may not run. Unpack the archive on a file system without noexec."

# The user's own Python packages must not replace the bundle's.
unset PYTHONHOME PYTHONPATH
export PYTHONNOUSERSITE=1 PYTHONSAFEPATH=1
exec "$root/bin/python3" -c 'import sys; sys.argv[0] = "intertie"; import intertie.cli.__main__' "$@"
