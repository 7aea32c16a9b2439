"""Fingerprints of users' Python functions and types, with which stream programs and projections notice edits."""
