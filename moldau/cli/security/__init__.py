"""The commands for ACLs, users, quotas, certificates and the audit log."""
