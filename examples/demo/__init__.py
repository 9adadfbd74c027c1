"""The demo that `make demo` runs: one model, from training to a verified invoice."""
