#!/bin/sh -e
# Build the example with Debian's Go and gRPC packages. Nothing is downloaded.
# Usage: build.sh PROGRAM    docs/tasks/go.md lists the packages.
program=$(realpath "${1:?Usage: build.sh PROGRAM}")
example=$(dirname "$(realpath "$0")")
gopath=$(mktemp -d)
trap 'rm -r "$gopath"' EXIT

mkdir "$gopath/src"
cd "$example/../../proto"
grep -rL '^// Internal:' intertie | xargs protoc --go_out="$gopath/src" --go-grpc_out="$gopath/src"
cd "$example"
GO111MODULE=off GOPATH="$gopath:/usr/share/gocode" go build -trimpath -o "$program" .
