"""Detect that the federation's store was restored from a backup, and start a new generation."""
