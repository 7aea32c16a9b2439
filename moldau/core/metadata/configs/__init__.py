"""Dynamic configs of topics, brokers, groups and client metrics: validation, changes and descriptions."""
