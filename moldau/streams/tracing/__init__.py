"""Keeps each record of a stream program in its own trace. None of this code runs unless tracing is on."""
