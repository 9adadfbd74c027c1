"""How a server checks its peers and issues their certificates."""
