"""Defines the types of values and their fields, and the expressions that read them."""
