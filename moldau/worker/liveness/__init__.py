"""Notices connections of connectors and projections that stay open although nothing arrives on them any more."""
