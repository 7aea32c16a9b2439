"""Tenants in the controller: their creation, settings, shares and removal. Pure."""
