"""Whole clusters in one process, from a seed: virtual time, network, brokers and clients."""
