"""Certificates, logins, tokens and ACLs for tests."""
