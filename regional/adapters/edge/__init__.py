"""The edge between a region and each of its federations (ADR 74).

Inside a region, project `lab-team` of the partner `east` is `lab-team.east`. Every message to or
from a federation passes through one table, which translates its names, so that no federation can
name another one's things. The table comes from the markers in proto/. `rules` says what each class
means, `translator` applies them to a message, and `channels` applies that to every call.
"""
