"""KIP-848 consumer groups: the coordinator computes a target assignment, and heartbeats reconcile members with it."""
