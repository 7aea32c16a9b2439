"""The broker: protocol, log, replication, quorum, metadata, coordinators and server. It imports no higher layer."""
