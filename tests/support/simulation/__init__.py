"""Seeded simulations of single components, and the models that they are checked against."""
