"""The leader's side of replication: the in-sync replicas, their changes, and leadership handover."""
