"""The login of one connection, which its request context holds: the SASL exchange, its checks and its audit events."""
