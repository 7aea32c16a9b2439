"""Client quotas: rate measurement and throttling."""
