"""Enrollment of regions and users: join tokens, requests, certificates and bans."""
