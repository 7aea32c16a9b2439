"""Client quotas: measures rates, and computes how long a client must be throttled."""
