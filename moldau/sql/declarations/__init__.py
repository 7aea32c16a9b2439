"""Runs the scripts of continuous queries once, over stored records."""
