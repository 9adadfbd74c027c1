"""The federation replica.

It accepts tasks, routes them to regions, issues leases and grants, and mirrors metering logs.
Regions place tasks on nodes and store their output; the replica only relays that output.
"""
