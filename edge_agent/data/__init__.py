"""Connects a run to the data that its task names: uploads, inputs, volumes, caches and buckets."""
