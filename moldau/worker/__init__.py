"""Shared by the layers above the client: HTTP server, logins, shutdown, tracing, the expression language."""
