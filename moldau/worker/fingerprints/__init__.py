"""Computes fingerprints of users' functions and types, so that stream programs and projections can detect edits."""
