# Install Intertie from the head of a lab unless it is installed, and run `intertie "$@"`.
# $0 is `user` or `system`. The head adds $url, and $files with lines of `DIGEST NAME`.
set -eu
umask 022

fail() {
    echo "intertie: $1" >&2
    exit 1
}

# Download the file whose name ends in $1 to $file. TLS is not verified, because the digest is.
download() {
    entry=$(echo "$files" | grep -e "$1\$")
    file=$scratch/${entry#* }
    echo "Downloading ${entry#* }." >&2
    curl -fsSk --speed-time 60 -o "$file" "$url/${entry#* }" ||
        fail "the download failed. Check the free space in $parent, and repeat the line."
    case $( (sha256sum || shasum -a 256) <"$file" 2>/dev/null) in
    "${entry% *}"*) ;;
    *) fail "the download was altered, so nothing was installed. Ask for a new line." ;;
    esac
}

parent=$HOME/.local/share
commands=$HOME/.local/bin
if [ "$0" = system ] && [ "$(id -u)" = 0 ]; then
    parent=/opt
    commands=/usr/local/bin
fi
top=$parent/intertie

if [ ! -e "$top/bin/intertie" ]; then
    mkdir -p "$parent"
    scratch=$(mktemp -d "$parent/.intertie.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 130' HUP INT TERM
    bundle=$(uname -sm | tr 'A-Z ' 'a-z-').tar.gz
    client=${bundle%.tar.gz}-client.tgz
    if [ "$0" = user ] && echo "$files" | grep -q -e "$client\$"; then
        bundle=$client
    fi
    if echo "$files" | grep -q -e "$bundle\$"; then
        download "$bundle"
        tar -xf "$file" --no-same-owner -C "$scratch" || fail "$parent needs 1.5 GB of free space."
        mv -T "$scratch/intertie" "$top" || fail "move $top away, and repeat the line."
    elif [ "$0" = user ]; then
        python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
            fail "the client needs Python 3.11 or newer as python3. On a Mac: brew install python"
        download .whl
        python3 -m venv "$top"
        "$top/bin/pip" install --quiet "$file"
    else
        [ "$(uname -s)" = Linux ] || fail "a worker or a head needs Linux."
        fail "the head has no bundle for $(uname -m). Run there: intertie server init --archive FILE"
    fi
    rm -rf "$scratch"
fi

mkdir -p "$commands"
[ -e "$commands/intertie" ] || ln -sf "$top/bin/intertie" "$commands/"
command -v intertie >/dev/null || echo "Add $commands to your PATH to get the command intertie." >&2
exec "$top/bin/intertie" "$@"
