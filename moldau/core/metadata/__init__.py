"""Cluster metadata: the records, the controller that writes them, and the immutable image built from them."""
