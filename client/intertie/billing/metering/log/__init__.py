"""The transparency log in C2SP formats: Merkle tree, tiles, checkpoints and receipts.

Leaves are opaque bytes. This package imports only the error codes from the rest of `metering`.
"""
