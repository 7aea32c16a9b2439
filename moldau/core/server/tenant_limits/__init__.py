"""Measures what each tenant uses, and enforces its limits across the brokers of a cluster."""
