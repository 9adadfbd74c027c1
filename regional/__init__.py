"""The regional scheduler: one region's queue, placement, runs, metering log and lending policy.

It checks residency itself instead of trusting the federation's decision.
"""
