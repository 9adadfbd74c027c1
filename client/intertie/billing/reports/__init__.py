"""Turns charges into tables: the feed, settlement and payback."""
