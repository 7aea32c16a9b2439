"""Tenants, the virtual clusters within one cluster: their names, settings, logins and ACLs. Nothing here does I/O."""
