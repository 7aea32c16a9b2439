"""Declarative cluster state for `moldau apply`: topics, users, ACLs, quotas and connectors described in files."""
