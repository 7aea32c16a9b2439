"""Admin operations: topics, configs, offsets, ACLs, users, quotas, transactions, features and the quorum."""
