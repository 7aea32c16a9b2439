"""Reads declared tables from topics, and writes views to topics."""
