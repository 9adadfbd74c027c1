"""The audit log, and the hash chain that makes all logs of a service tamper-evident.

`chain`, `entry`, `export`, `refusals` and `verify` do no I/O. `log` and `heads` write to the store,
`trail` records gRPC calls, `service` serves the logs, and `wiring` connects these parts.
"""
