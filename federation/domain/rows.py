"""The kinds of stored rows that several components use. Others are defined next to their value."""

LIVE = "task"
"""Tasks that are not final."""
DONE = "done"
"""Final tasks."""
CATALOG = "catalog"
"""Where the data of each final task is (`copies.entries`)."""
INDEX = "index"
"""Empty rows that list tasks by their fields (`task_state.index`) and by their data (`copies`)."""
SPEC = "spec"
"""Specs that the members of an array share."""
GRANT = "grant"
"""Grants by digest, in the shard of their task."""
REGION = "region"
"""Region records, in the global shard."""
PROJECT = "project"
"""Project records, in the global shard."""
SERVICE = "service"
"""Service records, in the global shard."""

REQUESTS = "request"
"""The namespace of request IDs. A name in it is `project/request_id`."""


def scope_of(project: str, group: str = "") -> str:
    """Return the scope of task rows. The members of an array are listed apart from other tasks."""
    return f"{project}/{group}" if group else project
