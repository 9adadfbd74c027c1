"""Find the best nodes and devices for one request."""
