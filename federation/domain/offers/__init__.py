"""Offer rounds: ask the regions that the router has chosen, and wake the tasks that wait."""
