"""The controllers of placed runs: their start, progress, stop and end."""
