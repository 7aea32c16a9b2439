"""This node in its cluster: registration, heartbeats, and the channel to the active controller."""
