"""Measures the delay and the CPU use of stream programs with live input."""
