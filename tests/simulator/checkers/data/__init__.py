"""Checkers that compare what tasks list with what the stores of the regions hold."""
