"""Reads the change events of Debezium and the capture connectors, outside the connector runtime."""
