"""The edge agent of a node: `link` talks to the region, `supervisor` parents the tasks.

This file stays empty of imports: the supervisor imports the standard library only.
"""
