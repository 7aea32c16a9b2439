"""Tenants: virtual clusters that share one cluster. Pure."""
