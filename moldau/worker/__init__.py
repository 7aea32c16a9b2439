"""Holds what Moldau's services and programs share: the HTTP server, logins, shutdown, tracing and expressions."""
