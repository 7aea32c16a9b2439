"""A tenant's limits as people write them, in flags and files: `storage = "50GiB"` is `max.storage.bytes`. Pure."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import NamedTuple

from moldau.core.base.options import LONG_MAX

UNLIMITED = "unlimited"

_SIZE = re.compile(r"([0-9]{1,19}(?:\.[0-9]{1,9})?) ?(?:([kKMGTP])(i?))?B?", re.ASCII)
_PREFIXES = " KMGTP"


class Limit(NamedTuple):
    """`name`: of its flag and of its key in files. `unit`: N, SIZE or RATE."""

    name: str
    setting: str
    unit: str
    text: str

    def parse(self, text: str) -> int:
        """Raises ValueError."""
        if self.unit == "N":
            return parse_count(text)
        return parse_size(text.removesuffix("/s") if self.unit == "RATE" else text)

    def show(self, number: int) -> str:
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
    """Bytes. `Gb` is rejected, because it may mean gigabits. Raises ValueError."""
    if found := _SIZE.fullmatch(text):
        number, prefix, binary = found.groups()
        size = Decimal(number) * (1024 if binary else 1000) ** _PREFIXES.index((prefix or " ").upper())
        if size <= LONG_MAX and (prefix or size == int(size)):
            return int(size)
    raise ValueError(f"{text!r} is not a size such as 500000, 50MB or 1.5GiB")


def parse_bound(key: str, text: str) -> int:
    """The value of a bound on the topic config `key`. Raises ValueError."""
    return parse_size(text) if key.endswith(".bytes") else parse_count(text)


def size_text(size: int) -> str:
    """Such as 50GiB, 50MB or 1.2GiB. A round number of decimal units is shown as it was written."""
    power = min((max(size, 1).bit_length() - 1) // 10, len(_PREFIXES) - 1)
    if not power:
        return f"{size}B"
    if size % 1024**power and not size % 1000**power:
        if power + 1 < len(_PREFIXES) and not size % 1000 ** (power + 1):  # 1MB is less than 1MiB
            power += 1
        return f"{size // 1000**power}{_PREFIXES[power]}B"
    return f"{size / 1024**power:.1f}".removesuffix(".0") + f"{_PREFIXES[power]}iB"


def full_name_problem(tenant: str, who: str) -> str | None:
    """Why a user or principal is not meant as it is written: in the tenant `red`, `red/alice` is `red/red/alice`."""
    kind = next((each for each in ("User:", "Group:") if who.startswith(each)), "")
    name = who.removeprefix(kind)
    if not name.startswith(f"{tenant}/"):
        return None
    own = kind + name.removeprefix(f"{tenant}/")
    return f"write {own} instead of {who}: names inside the tenant {tenant} get the prefix {tenant}/ automatically"


def admins_text(names: list[str]) -> str:
    """The setting `admins`. A name without a type is a user's."""
    principals = (each if each.startswith(("User:", "Group:")) else f"User:{each}" for each in names)
    return "\n".join(sorted(set(principals)))
