"""The pages for users, ACLs, quotas and the audit log."""
