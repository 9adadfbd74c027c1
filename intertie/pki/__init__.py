"""X.509 identities: SPIFFE IDs, certificate authorities, and issuing, loading and checking."""
