"""Leader election among registries, and forwarding of writes to the leader."""
