"""Partition reassignment: planning, running and throttling."""
