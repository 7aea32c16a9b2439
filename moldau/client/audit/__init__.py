"""Reads an audit log to report who accessed a topic and its copies."""
