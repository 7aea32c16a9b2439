"""Manages this node's cluster membership: registration, heartbeats and the controller channel."""
