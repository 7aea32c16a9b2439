"""Parses and formats a tenant's limits as they are written in flags and files.

For example, `storage = "50GiB"` stands for the setting `max.storage.bytes`. This module does no I/O.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import NamedTuple

from moldau.core.base.options import LONG_MAX

UNLIMITED = "unlimited"

_SIZE = re.compile(r"([0-9]{1,19}(?:\.[0-9]{1,9})?) ?(?:([kKMGTP])(i?))?B?", re.ASCII)
_PREFIXES = " KMGTP"


class Limit(NamedTuple):
    """One kind of tenant limit. `name` is its flag and its key in files. `unit` is N, SIZE or RATE."""

    name: str
    setting: str
    unit: str
    text: str

    def parse(self, text: str) -> int:
        """Parse a value in this limit's unit. Raise ValueError if it is invalid."""
        if self.unit == "N":
            return parse_count(text)
        return parse_size(text.removesuffix("/s") if self.unit == "RATE" else text)

    def show(self, number: int) -> str:
        """Format a value in this limit's unit."""
        return str(number) if self.unit == "N" else size_text(number) + ("/s" if self.unit == "RATE" else "")


LIMITS = (
    Limit("partitions", "max.partitions", "N", "Partitions of all its topics."),
    Limit("storage", "max.storage.bytes", "SIZE", "Stored bytes, such as 50GiB."),
    Limit("remote-storage", "max.remote.storage.bytes", "SIZE", "Bytes of tiered topics in remote storage."),
    Limit("produce-rate", "max.produce.bytes.per.second", "RATE", "Produced bytes per second, such as 10MiB."),
    Limit("fetch-rate", "max.fetch.bytes.per.second", "RATE", "Fetched bytes per second."),
    Limit("request-percentage", "max.request.percentage", "N", "Request time, in percent of one broker's time."),
    Limit("connections", "max.connections", "N", "Open connections."),
    Limit("groups", "max.groups", "N", "Consumer groups."),
    Limit("producer-ids", "max.producer.ids", "N", "Ids of idempotent and transactional producers."),
)


def parse_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,19}", text) or int(text) > LONG_MAX:
        raise ValueError(f"{text!r} is not a whole number")
    return int(text)


def parse_size(text: str) -> int:
    """Parse a size such as `50MB` into bytes, or raise ValueError. `Gb` is rejected: it may mean gigabits."""
    if match := _SIZE.fullmatch(text):
        number, prefix, binary = match.groups()
        size = Decimal(number) * (1024 if binary else 1000) ** _PREFIXES.index((prefix or " ").upper())
        if size <= LONG_MAX and (prefix or size == int(size)):
            return int(size)
    raise ValueError(f"{text!r} is not a size such as 500000, 50MB or 1.5GiB")


def parse_bound(key: str, text: str) -> int:
    """Parse a minimum or maximum for the topic config `key`. Raise ValueError if it is invalid."""
    return parse_size(text) if key.endswith(".bytes") else parse_count(text)


def size_text(size: int) -> str:
    """Format a number of bytes, such as 50GiB or 1.2GiB. A round decimal size gets a decimal unit: 50MB."""
    power = min((max(size, 1).bit_length() - 1) // 10, len(_PREFIXES) - 1)
    if not power:
        return f"{size}B"
    if size % 1024**power and not size % 1000**power:
        # Try the next unit too. `power` was computed in steps of 1024, so 1MB would otherwise be shown in kilobytes.
        if power + 1 < len(_PREFIXES) and not size % 1000 ** (power + 1):
            power += 1
        return f"{size // 1000**power}{_PREFIXES[power]}B"
    return f"{size / 1024**power:.1f}".removesuffix(".0") + f"{_PREFIXES[power]}iB"


def full_name_problem(tenant: str, who: str) -> str | None:
    """Return an error message if a user or principal already has the tenant's prefix, or else None.

    The prefix is added automatically, so in the tenant `red`, `red/alice` would become `red/red/alice`.
    """
    kind = next((prefix for prefix in ("User:", "Group:") if who.startswith(prefix)), "")
    name = who.removeprefix(kind)
    if not name.startswith(f"{tenant}/"):
        return None
    unprefixed = kind + name.removeprefix(f"{tenant}/")
    return (
        f"write {unprefixed} instead of {who}: names inside the tenant {tenant} get the prefix {tenant}/ automatically"
    )


def admins_text(names: list[str]) -> str:
    """Return the value of a tenant's `admins` setting. A name without a principal type gets `User:`."""
    principals = (name if name.startswith(("User:", "Group:")) else f"User:{name}" for name in names)
    return "\n".join(sorted(set(principals)))
