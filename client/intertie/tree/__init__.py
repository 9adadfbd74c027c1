"""Read and write directory trees: work directories, outputs and checkpoints.

A tree is a list of `intertie.model.spec.FileRef`: regular files, symbolic links and directories.
docs/internals/trees.md describes how it is stored.

- `reader.TreeReader` lists and reads a directory without following links.
- `packer.Packer` turns it into blobs.
- `contents.TreeContents` lists, reads and unpacks those.
- `writer.TreeWriter` creates the entries without leaving its target directory.
- `download.download_tree` writes a peer's tree among a user's own files.
"""
