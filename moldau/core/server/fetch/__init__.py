"""Serves Fetch requests: plain ones, those of sessions and followers, and reads of single event streams."""
