"""etcd's rules without a server: for tests, and for the simulator."""
