"""Cuts: the offsets at which the topics of a capture connector hold only whole database transactions."""
