"""Filters and weights for all regions at once, with NumPy. This package exists only for speed."""
