"""A real single-node Kubernetes cluster and the project's container image, for heavy tests."""
