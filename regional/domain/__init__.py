"""The decision logic of a regional scheduler, without I/O. Start reading at `core`."""
