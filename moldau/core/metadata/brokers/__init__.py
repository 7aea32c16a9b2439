"""Brokers in the metadata: registration, heartbeats, fencing and log directories."""
