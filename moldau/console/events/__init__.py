"""Reads a bounded part of event topics for the console's event store pages."""
