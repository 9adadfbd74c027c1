"""The software on a node: the agent talks to the region, and the supervisor runs the tasks.

This file must not import anything, because the supervisor may load only the standard library.
"""
