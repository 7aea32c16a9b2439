"""Shared by Connect, streams, the event store and the registry: HTTP server, logins, shutdown, backoff, tracing."""
