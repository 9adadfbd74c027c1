"""gRPC servers and channels: mutual TLS, authentication, authorization and error mapping."""
