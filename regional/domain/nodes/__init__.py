"""The controllers of nodes: sessions, drains, reservations and unreachable nodes."""
