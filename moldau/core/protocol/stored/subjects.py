"""Parses and matches subject names, which may include a context.

A context is a group of subjects with its own schema ids. A subject in a context is written `:.CONTEXT:NAME`, and the
default context `.` is left out. `:.CONTEXT:` alone names the context itself. In a search prefix, `:*:` stands for all
contexts.
"""

from __future__ import annotations

from typing import NamedTuple

DEFAULT_CONTEXT = "."
GLOBAL_CONTEXT = ".__GLOBAL"  # All contexts inherit their compatibility level and mode from this context.
TENANT_CONTEXT_PREFIX = ".__tenant."  # Moldau's registry stores the schemas of tenants in such contexts.
ANY_CONTEXT = ":*:"
LENGTH_MAX = 16_384  # the maximum length of a subject name, in characters


class QualifiedSubject(NamedTuple):
    context: str
    name: str

    def __str__(self) -> str:
        return self.name if self.context == DEFAULT_CONTEXT else f":{self.context}:{self.name}"

    @property
    def topic(self) -> str:
        """The topic whose ACLs apply: T for `T-key` and `T-value`, else the subject's name."""
        for end in ("-key", "-value"):
            if self.name.endswith(end) and self.name != end:
                return self.name.removesuffix(end)
        return self.name


def parse(text: str) -> QualifiedSubject:
    """Split a subject of the form `:.CONTEXT:NAME`. Any other text is a name in the default context."""
    if text.startswith(":."):
        context, colon, name = text[1:].partition(":")
        if colon:
            return QualifiedSubject(context, name)
    return QualifiedSubject(DEFAULT_CONTEXT, text)


def context_of(text: str) -> str:
    return parse(text).context


def qualify(text: str, parent: str) -> str:
    """Resolve a subject name relative to the subject `parent`. A name without a context gets the parent's context."""
    subject = parse(text)
    if subject.context == DEFAULT_CONTEXT and not text.startswith(":.:"):
        return str(QualifiedSubject(context_of(parent), subject.name))
    return str(subject)


def is_valid(text: str) -> bool:
    """Return whether `text` is a valid name for a subject."""
    name = parse(text).name
    return 0 < len(text) <= LENGTH_MAX and bool(name) and text.isprintable() and name not in ("__GLOBAL", "__EMPTY")


def matches(text: str, prefix: str) -> bool:
    """Return whether a subject starts with `prefix` and is in the prefix's context. `:*:` matches any context."""
    if prefix.startswith(ANY_CONTEXT):
        return parse(text).name.startswith(prefix.removeprefix(ANY_CONTEXT))
    wanted = parse(prefix)
    subject = parse(text)
    return subject.context == wanted.context and subject.name.startswith(wanted.name)


def in_scope(subject: str, scope: str | None) -> bool:
    """Return whether `scope` is this subject, its context, or None for the whole registry."""
    if scope is None or subject == scope:
        return True
    wanted = parse(scope)
    return not wanted.name and wanted.context == context_of(subject)
