"""Adapters between the federation's domain and the store, etcd, key files and regions."""
