"""Networking: receive buffers, send queues, TLS, and the client for requests to other nodes."""
