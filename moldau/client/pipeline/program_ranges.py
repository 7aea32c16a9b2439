"""Finds a tenant's stream programs among the addresses that an operator has reserved for that tenant.

A program advertises its HTTP address after the last "@" of its client id. Any member of a group can advertise any
address, and a request carries the user's login. An advertised address therefore only selects one from a configured
range. The scheme always comes from the range.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from moldau.client.model import GroupDescription
from moldau.client.pipeline.parts import PartAddress
from moldau.core.base.errors import ConfigError

PORTS_MAX = 1000  # of one range; the sandbox of a SQL query needs a rule for each port
_LABEL = r"[a-z0-9_-]{1,63}"
_HOST = rf"(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9a-f:]+\])"
_PORT = r"[0-9]{1,5}"
_RANGE = re.compile(rf"(https?)://((?:\*\.)?{_HOST}):({_PORT})(?:-({_PORT}))?/?")
_ADVERTISED = re.compile(rf".*@(?:https?://)?({_HOST}):({_PORT})")


class ProgramRange(NamedTuple):
    """Some ports of one host. If `host` is `*.DOMAIN`, they are the ports of all hosts below that domain."""

    scheme: str
    host: str
    ports: range

    @classmethod
    def parse(cls, text: str) -> ProgramRange:
        """Parse `http[s]://[*.]HOST:PORT[-PORT]`, or raise ConfigError."""
        match = _RANGE.fullmatch(text.lower())
        if match is None:
            raise ConfigError("a range of programs is http[s]://HOST:PORT-PORT or http[s]://*.DOMAIN:PORT")
        scheme, host, first, last = match.groups()
        ports = range(int(first), int(last or first) + 1)
        if not (0 < len(ports) <= PORTS_MAX and ports[0] > 0 and ports[-1] <= 65535):
            raise ConfigError(f"{text} needs 1 to {PORTS_MAX} ports between 1 and 65535, with the lowest first")
        return cls(scheme, host, ports)

    def __str__(self) -> str:
        last = f"-{self.ports[-1]}" if len(self.ports) > 1 else ""
        return f"{self.scheme}://{self.host}:{self.ports[0]}{last}"

    def contains(self, host: str, port: int) -> bool:
        """Return whether an address is in the range. Host names are not resolved."""
        return port in self.ports and self._has_host(host)

    def overlaps(self, other: ProgramRange) -> bool:
        """Return whether an address is in both ranges."""
        port = max(self.ports[0], other.ports[0])
        return port in self.ports and port in other.ports and (self._has_host(other.host) or other._has_host(self.host))

    def sample_urls(self) -> list[str]:
        """Return one URL for each port."""
        return [f"{self.scheme}://{self.host.removeprefix('*.')}:{port}" for port in self.ports]

    def _has_host(self, host: str) -> bool:
        return host.endswith(self.host[1:]) if self.host.startswith("*.") else host.strip("[]") == self.host.strip("[]")


def advertised_programs(
    groups: Mapping[str, GroupDescription], ranges: Sequence[ProgramRange], known_urls: Iterable[str] = ()
) -> list[PartAddress]:
    """Return the addresses in `ranges` that the groups' members advertise, except for `known_urls`."""
    programs: dict[str, str] = {}
    for name, group in sorted(groups.items()):
        for match in filter(None, (_ADVERTISED.fullmatch(member.client_id.lower()) for member in group.members)):
            host, port = match[1], int(match[2])
            if allowed := next((candidate for candidate in ranges if candidate.contains(host, port)), None):
                programs.setdefault(f"{allowed.scheme}://{host}:{port}", name)
    return [PartAddress(programs[url], url) for url in sorted(programs.keys() - set(known_urls))]
