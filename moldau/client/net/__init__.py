"""Connections to brokers (with Moldau's own protocol codec, TLS and SASL) and to HTTP servers."""
