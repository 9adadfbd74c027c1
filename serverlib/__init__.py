"""What the federation, the regions and the agents share, and a client does not need.

From the top: `support` (the support bundle), `console` (web framework), `blobs`, `enrollment`,
`audit` and `gate` (shared gRPC services), `rpc` (the gRPC server), `store`, `runtime` (the commit
loop), `scheduling`, `wire`, `haproxy` and `etcd`, and `config` and `telemetry`. A package imports
only those below it, and `intertie`.
"""
