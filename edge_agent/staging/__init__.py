"""Stage a run in before its start, upload snapshots while it runs, and stage it out after its end.

The directories, caches and file operations that this uses are in `edge_agent.run_files`.
"""
