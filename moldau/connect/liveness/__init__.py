"""Notices connections of connectors that stay open although nothing arrives on them any more."""
