"""Verifiable usage records: their format, the transparency log, and its verification.

No I/O, clock or threads. The `log` package treats leaves as opaque bytes; only `records`,
`audit` and `verify` interpret them. See docs/billing/metering.md.
"""
