"""Reinforcement learning of a region's queue order in the twin.

See docs/operate/learned-policies.md.
"""
