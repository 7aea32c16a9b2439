"""Cluster metadata: its records, the immutable image built from them, and the controller that writes them."""
