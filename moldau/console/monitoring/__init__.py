"""Polling of clusters, trends, health findings and the audit log."""
