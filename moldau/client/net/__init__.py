"""Connections: to brokers in our own codec, with TLS and SASL, and over HTTP."""
