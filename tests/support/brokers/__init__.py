"""Brokers and clusters to test against: as child processes, or inside the test process."""
