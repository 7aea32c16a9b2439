"""State stores, the formats of their internal topics, and local snapshots."""
