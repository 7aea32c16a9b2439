"""Translates single names and error texts between a tenant's view and the stored form, for one request."""

from __future__ import annotations

import os
import re
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.metadata.topics.topic_names import NAME_MAX, topic_name_problem
from moldau.core.server.authorization.redaction import words_of
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.tenants.view import TenantView
from moldau.security.tenants.tenant import USER_SEPARATOR, Tenant

STRING_BYTES_MAX = 32767  # of the protocol and of the coordinators' records
ALWAYS_FITS = 8000  # characters, of up to four bytes each

# The prefix would make these names valid, so they are stored with a character that keeps them invalid.
_RESERVED = frozenset({"", ".", ".."})
LONGEST_RESERVED = 2
INVALID_MARK = "!"

_MASK = int.from_bytes(os.urandom(16))
_WORD = re.compile(r"[A-Za-z0-9._-]+(?:/(?=\S))?")
_INVALID_TOPIC = re.compile(r"Topic name is invalid: (?:the length of )?'(.*)' (?:contains one|is longer) [^\n]*", re.S)


def stored_topic(tenant: Tenant, name: str) -> str:
    """Like `Tenant.stored_topic`, but an invalid name stays invalid."""
    if name in _RESERVED or name[0] == INVALID_MARK:
        return tenant.prefix + INVALID_MARK + name
    return tenant.stored_topic(name)


def own_topic(tenant: Tenant, stored: str) -> str | None:
    """The reverse of `stored_topic`; None for a topic that the tenant cannot see."""
    name = tenant.own_topic(stored)
    return name and name.removeprefix(INVALID_MARK)


def fitting(stored: str) -> str:
    """`stored`, if it still fits a string of the protocol with its prefix. Raises KafkaError."""
    if len(stored) > ALWAYS_FITS and len(stored.encode(errors="replace")) > STRING_BYTES_MAX:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"A name is longer than {STRING_BYTES_MAX} bytes, including the tenant's prefix."
        )
    return stored


class TenantScope:
    """`tenant` is as of the request's arrival, so that a late response uses the names that the client sent."""

    __slots__ = ("_masked", "_sent", "ctx", "request", "tenant", "version", "view")

    def __init__(self, ctx: RequestContext, view: TenantView, request: Any, version: int) -> None:
        self.ctx = ctx
        self.view = view
        self.tenant = view.tenant
        self.request = request  # as the client sent it
        self.version = version
        self._masked: dict[bytes, bytes] | None = None
        self._sent: set[str] | None = None

    def stored_topic(self, name: str) -> str:
        return fitting(stored_topic(self.tenant, name))

    def own_topic(self, stored: str) -> str | None:
        return own_topic(self.tenant, stored)

    def is_foreign(self, topic_id: bytes) -> bool:
        """Whether the id is that of a topic which the tenant cannot see."""
        topic = self.ctx.image.topics_by_id.get(topic_id)
        return topic is not None and self.tenant.own_topic(topic.name) is None

    def stored_topic_id(self, topic_id: bytes) -> bytes:
        """A foreign id is replaced by one that no topic has, so that every handler treats it as unknown."""
        if not self.is_foreign(topic_id):
            return topic_id
        masked = (int.from_bytes(topic_id) ^ _MASK).to_bytes(16)
        if self._masked is None:
            self._masked = {}
        self._masked[masked] = topic_id
        return masked

    def own_topic_id(self, topic_id: bytes) -> bytes | None:
        """The reverse of `stored_topic_id`; None for a foreign id that the client did not send."""
        if self._masked is not None and topic_id in self._masked:
            return self._masked[topic_id]
        return None if self.is_foreign(topic_id) else topic_id

    def own_text(self, text: str) -> str:
        """An error message with the tenant's own names in place of stored ones."""
        invalid = _INVALID_TOPIC.fullmatch(text)
        name = None if invalid is None else self.own_topic(invalid[1])
        if name is not None:
            return self._topic_name_problem(name)
        return _WORD.sub(self._own_word, text)

    def _topic_name_problem(self, name: str) -> str:
        longest = NAME_MAX - len(self.tenant.prefix)
        if len(name) <= longest:
            return topic_name_problem(name) or "Topic name is invalid"
        return (
            f"Topic name is invalid: the length of '{name}' is longer than the max allowed length {longest} "
            f"of this tenant ({NAME_MAX} minus its prefix)"
        )

    def _own_word(self, found: re.Match[str]) -> str:
        word, tenant = found[0], self.tenant
        if word == tenant.name + USER_SEPARATOR:
            return ""
        if word == tenant.prefix and not found.string[found.end() : found.end() + 1].strip():
            return word  # the tenant's name at the end of a sentence
        if word.startswith(tenant.prefix):
            return word[len(tenant.prefix) :]
        name = word.rstrip("./")
        topic, _, partition = name.rpartition("-")
        for stored in (name, topic) if partition.isdigit() else (name,):
            if stored in tenant.aliases:
                return tenant.aliases[stored] + word[len(stored) :]
            if self._is_secret(stored):
                return "(another topic)" + word[len(name) :]
        return word

    def _is_secret(self, word: str) -> bool:
        """Whether a word names a foreign topic. One that the client sent stays, or it could probe for names.

        Plain words are not names: messages name other topics only for collisions of '.' and '_'.
        """
        if ("." not in word and "_" not in word) or word not in self.ctx.image.topics_by_name:
            return False
        if self._sent is None:
            self._sent = words_of(self.request)
        return word not in self._sent
