"""Consumer groups of the classic protocol: JoinGroup, SyncGroup and Heartbeat."""
