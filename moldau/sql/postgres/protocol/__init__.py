"""Talks to PostgreSQL clients: logins, messages and sessions. Queries run in other processes."""
