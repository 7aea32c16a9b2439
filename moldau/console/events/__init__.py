"""Reads event topics for the pages of the event store, within bounds."""
