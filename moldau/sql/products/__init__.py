"""Exposes event stores and the tables of stream programs as SQL tables."""
