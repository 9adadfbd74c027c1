// Verifies an archived log (C2SP tlog-tiles) with golang.org/x/mod/sumdb, from its files alone.
// Package note verifies the checkpoint. Package tlog authenticates the hash tiles against its root,
// and proves that each entry is included.
//
// Usage: archive DIRECTORY VKEY
package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

type tiles string

func (tiles) Height() int                     { return 8 }
func (tiles) SaveTiles([]tlog.Tile, [][]byte) {}

func (directory tiles) ReadTiles(wanted []tlog.Tile) ([][]byte, error) {
	var found [][]byte
	for _, tile := range wanted {
		found = append(found, directory.read(tile))
	}
	return found, nil
}

// C2SP paths omit the tile height, and say "entries" where Go says "data".
func (directory tiles) read(tile tlog.Tile) []byte {
	path := strings.NewReplacer("tile/8/data/", "tile/entries/", "tile/8/", "tile/").Replace(tile.Path())
	data, err := os.ReadFile(filepath.Join(string(directory), path))
	check(path, err)
	return data
}

func check(what string, err error) {
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", what, err)
		os.Exit(1)
	}
}

func main() {
	directory := tiles(os.Args[1])
	verifier, err := note.NewVerifier(os.Args[2])
	check("vkey", err)
	signed, err := os.ReadFile(filepath.Join(os.Args[1], "checkpoint"))
	check("checkpoint", err)
	opened, err := note.Open(signed, note.VerifierList(verifier))
	check("note", err)
	var origin, encoded string
	var tree tlog.Tree
	_, err = fmt.Sscanf(opened.Text, "%s\n%d\n%s\n", &origin, &tree.N, &encoded)
	check("checkpoint", err)
	tree.Hash, err = tlog.ParseHash(encoded)
	check("root", err)

	hashes := tlog.TileHashReader(tree, directory)
	var bundle []byte
	for n := int64(0); n < tree.N; n++ {
		if n%256 == 0 {
			tile := tlog.Tile{H: 8, L: -1, N: n / 256, W: 256}
			if tree.N-n < 256 {
				tile.W = int(tree.N - n)
			}
			bundle = directory.read(tile)
		}
		end := 2 + int(binary.BigEndian.Uint16(bundle))
		proof, err := tlog.ProveRecord(tree.N, n, hashes)
		check("tiles", err)
		leaf := tlog.RecordHash(bundle[2:end])
		check(fmt.Sprint("entry ", n), tlog.CheckRecord(proof, tree.N, tree.Hash, n, leaf))
		bundle = bundle[end:]
	}
	fmt.Printf("%s %d ok\n", origin, tree.N)
}
