"""The charge feed (ADR 68): every change to what a payer owes is one entry.

It computes no amount of its own. It publishes what the rater and the close commit.
"""
