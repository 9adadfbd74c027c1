"""The demo that `make demo` runs: from a region that joins to a verified invoice."""
