"""Nexmark: an auction site's events, and the 23 queries over them as stream programs."""
