"""Prometheus metrics: their declarations and collectors."""
