"""The broker: protocol, log, metadata, replication, coordinators, services and server."""
