"""The federation's gRPC services. They turn requests into events and reply after the commit."""
