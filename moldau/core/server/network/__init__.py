"""Listeners and client connections: framing, response order, limits, SASL and TLS."""
