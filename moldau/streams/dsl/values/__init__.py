"""The types of values and their fields, and expressions over them."""
