"""Defines the items declared in the files of `moldau apply`. Each item is compared with the cluster separately.

key                                     value
tenant red                              TenantState(id, deleting)
tenant-setting red max.partitions       its text
share blue red-orders                   the stored name of the topic that blue reads as red-orders
topic orders                            TopicSize(partitions, replicas)
setting orders retention.ms             its text
group-setting a share.isolation.level   its text
user alice SCRAM-SHA-512                where the password comes from
acl allow User:alice read on topic ...  nothing
quota user=alice producer_byte_rate     a number
connector logs                          its configs
mirror old                              MirrorItem(settings, login_file)
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from moldau.core.base.errors import ConfigError, MoldauError

TOPIC = "topic"
SETTING = "setting"
USER = "user"
ACL = "acl"
QUOTA = "quota"
CONNECTOR = "connector"
TENANT = "tenant"
TENANT_SETTING = "tenant-setting"
SHARE = "share"
GROUP_SETTING = "group-setting"
MIRROR = "mirror"
TENANT_KINDS = (TENANT, TENANT_SETTING, SHARE)
KINDS = (TENANT, TENANT_SETTING, TOPIC, SETTING, SHARE, GROUP_SETTING, USER, ACL, QUOTA, MIRROR, CONNECTOR)

MIN_IN_SYNC = "min.insync.replicas"

# Brokers create these topics themselves, with their own configs.
INTERNAL_TOPICS = frozenset(("__consumer_offsets", "__transaction_state", "__share_group_state"))

# The placeholder for a secret in an exported file. Applying the file keeps the secret's current value.
HIDDEN = "[hidden]"


class InvalidDeclaration(ConfigError):
    """A file is invalid. The message names the file and the location."""


class PlanRejected(MoldauError):
    """The declared state cannot be applied. Each line is one reason."""


class ItemKey(NamedTuple):
    """Identifies one item. `name` is the resource, and `part` is its config, mechanism or quota key, if any."""

    kind: str
    name: str
    part: str = ""

    def __str__(self) -> str:
        return " ".join(part for part in self if part)


class TopicSize(NamedTuple):
    """A topic's partition and replica counts. None keeps the current value, or selects the broker's default."""

    partitions: int | None = None
    replicas: int | None = None


@dataclass(frozen=True, slots=True)
class TenantState:
    """The id and deletion state of an existing tenant. Files cannot declare these fields."""

    id: str = ""
    deleting: bool = False


@dataclass(frozen=True, slots=True)
class PasswordSource:
    """Where a user's password comes from.

    There are four possible sources:

    - `file`: the first line of a file.
    - `variable`: an environment variable.
    - `made`: a file with a password that is generated once.
    - `text`: the content of a Kubernetes Secret.

    Without any source, the user must already exist.
    """

    file: str = ""
    variable: str = ""
    made: str = ""
    text: str = field(default="", repr=False)

    @property
    def known(self) -> bool:
        return bool(self.file or self.variable or self.made or self.text)


@dataclass(frozen=True, slots=True)
class MirrorItem:
    """A mirror. Only a declared mirror has a `login_file`, and only an existing mirror has a `state` and `topics`."""

    settings: Mapping[str, str]
    login_file: str = ""
    state: str = ""
    topics: Sequence[str] = ()


ItemValue = MirrorItem | TopicSize | TenantState | PasswordSource | str | float | Mapping[str, str] | None


class DeclaredState:
    """Everything that the files declare, with the source of each item."""

    def __init__(self) -> None:
        self.items: dict[ItemKey, ItemValue] = {}
        self.sources: dict[ItemKey, str] = {}
        self.notes: list[str] = []  # messages that tell the user what was skipped
        self.empty: list[str] = []  # files without any content

    def limit_replicas(self, most: int) -> None:
        """Cap the replication factor of all topics. The argument `most` is the highest allowed factor.

        Also cap min.insync.replicas at `most` - 1, but not below 1. With two or more replicas, writes then succeed
        while one broker is down.
        """
        for key, value in self.items.items():
            if isinstance(value, TopicSize) and (value.replicas or 0) > most:
                self.items[key] = value._replace(replicas=most)
            elif key.part == MIN_IN_SYNC and key.kind == SETTING and str(value).isdecimal():
                self.items[key] = str(min(int(str(value)), max(1, most - 1)))

    def add(self, key: ItemKey, value: ItemValue, source: str) -> None:
        """Add an item that the file `source` declares. Raise InvalidDeclaration if two declarations conflict."""
        if key in self.items and self.items[key] != value:
            raise InvalidDeclaration(f"{source}: {key} conflicts with its declaration in {self.sources[key]}")
        if key.kind in (TOPIC, SETTING) and key.name in INTERNAL_TOPICS:
            if key.kind == TOPIC:
                self.notes.append(f"{source}: topic {key.name} is skipped: the brokers manage it")
            return
        self.items[key] = value
        self.sources.setdefault(key, source)
