"""Reads captured topics from cut to cut, so that views show only whole database transactions."""
