"""A projection that keeps the current state of each stream in a table."""
