"""Measures what more partitions cost a SQL sink, a subscription and a projection with live input."""
