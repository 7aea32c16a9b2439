"""Connectors, stream programs and event-sourced models, written as users would write them."""
