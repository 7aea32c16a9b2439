"""Rewrites error messages for a tenant: removes its prefix from names, and hides topics that it may not see."""

from __future__ import annotations

import re
from typing import Any

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import NAME_MAX, topic_name_problem
from moldau.core.protocol.mirrors import MIRROR_RESOURCE
from moldau.core.server.guards.redaction import words_of
from moldau.core.server.tenants.topic_names import own_topic
from moldau.security.tenants.tenant import USER_SEPARATOR, Tenant

_WORD = re.compile(r"[A-Za-z0-9._-]+(?:/(?=\S))?")
_MIRROR = re.compile(r"\b([Mm])irror (\S+)")
_INVALID_TOPIC = re.compile(r"Topic name is invalid: (?:the length of )?'(.*)' (?:contains one|is longer) [^\n]*", re.S)


class ErrorTexts:
    """Rewrites the error messages of one response for a tenant. `request` is as the client sent it."""

    __slots__ = ("_image", "_request", "_sent", "_tenant")

    def __init__(self, tenant: Tenant, image: MetadataImage, request: Any) -> None:
        self._tenant = tenant
        self._image = image
        self._request = request
        self._sent: set[str] | None = None

    def own(self, text: str) -> str:
        """Return an error message with the tenant's own names in place of the stored names."""
        invalid = _INVALID_TOPIC.fullmatch(text)
        name = None if invalid is None else own_topic(self._tenant, invalid[1])
        if name is not None:
            return self._topic_name_problem(name)
        return _WORD.sub(self._own_word, _MIRROR.sub(self._unnamed_mirror, text))

    def _unnamed_mirror(self, match: re.Match[str]) -> str:
        """Remove a mirror's name from an error message, because only operators may see mirrors."""
        if not self._image.config(MIRROR_RESOURCE, match[2]) or match[2] in words_of(self._request):
            return match[0]
        return "A mirror" if match[1] == "M" else "a mirror"

    def _topic_name_problem(self, name: str) -> str:
        """Explain why a tenant's topic name is invalid, allowing for the length of the tenant's prefix."""
        longest = NAME_MAX - len(self._tenant.prefix)
        if len(name) <= longest:
            return topic_name_problem(name) or "Topic name is invalid"
        return (
            f"Topic name is invalid: the length of '{name}' is longer than the max allowed length {longest} "
            f"of this tenant ({NAME_MAX} minus its prefix)"
        )

    def _own_word(self, match: re.Match[str]) -> str:
        """Rewrite one word of an error message for a tenant.

        The tenant's prefix is removed, a shared topic gets the tenant's alias for it, and other topics are hidden.
        """
        word = match[0]
        tenant = self._tenant
        if word == tenant.name + USER_SEPARATOR:
            return ""
        if word == tenant.prefix and not match.string[match.end() : match.end() + 1].strip():
            return word  # The word only looks like the prefix. It is the tenant's name at the end of a sentence.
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
        """Return whether a word in an error message must be hidden. Topic names of other owners are hidden.

        A word that the client itself sent is never hidden, because hiding it would reveal that such a topic exists.

        Only words with '.' or '_' are checked. Other owners' topics appear only in messages about name collisions, such
        as `a.b` with `a_b`.
        """
        if ("." not in word and "_" not in word) or word not in self._image.topics_by_name:
            return False
        if self._sent is None:
            self._sent = words_of(self._request)
        return word not in self._sent
