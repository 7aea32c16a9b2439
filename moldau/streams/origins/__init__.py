"""Traces the results of a stream program back to the fields of its inputs, so that masks can follow them."""
