"""UDP latency probes: the beacon that echoes them, and the client that sends them."""
