"""Shared by Connect, streams, the event store and the registry: HTTP server, graceful shutdown, backoff, tracing."""
