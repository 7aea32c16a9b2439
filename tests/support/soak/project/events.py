"""Declares the event that the test appends and the platform handles."""

import msgspec


class Deposited(msgspec.Struct, tag="deposited"):
    number: int
    at_ms: int
