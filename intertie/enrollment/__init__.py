"""Enrollment: join tokens, join requests, issued certificates, renewal and bans.

The federation and the regions build their enrollment services from these modules. Records are
changed by compare-and-swap, in etcd or in the service's own store (see `ledger`).
"""
