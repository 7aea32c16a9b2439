"""Runs a program on a cluster: the worker, its topics, and interactive queries."""
