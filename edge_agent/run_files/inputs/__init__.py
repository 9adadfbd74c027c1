"""Provides what a run needs before its start: uploads, inputs, volumes, caches and its build."""
