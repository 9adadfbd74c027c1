"""Checkers for budgets, preemption, variants, moves for savings and workspaces."""
