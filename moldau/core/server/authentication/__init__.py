"""Credentials: OAuth token validation, delegation tokens, failed logins, TLS contexts and this node's own login."""
