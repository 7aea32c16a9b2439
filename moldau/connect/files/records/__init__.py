"""Turns blocks of lines into record values, including container logs, CSV rows and stack traces."""
