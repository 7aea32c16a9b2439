"""A context is a group of subjects with its own schema ids. A subject in a context is written `:.CONTEXT:NAME`.

The default context `.` is left out. `:.CONTEXT:` alone names the context, for setting its level and mode.
`subjectPrefix` searches the default context, unless it starts with `:.CONTEXT:`, or with `:*:` for all contexts.

The path `/contexts/abc` means `/contexts/.abc`. An older Moldau stored subjects and settings for that path as
`:abc:NAME`, in the default context. If the registry has such names, the path still finds them, and new subjects are
named in the same way. References to them need the full name, `:abc:NAME`.
"""

from __future__ import annotations

from typing import NamedTuple

DEFAULT_CONTEXT = "."
GLOBAL_CONTEXT = ".__GLOBAL"  # its level and mode are the defaults of all contexts
ANY_CONTEXT = ":*:"
LENGTH_MAX = 16_384  # characters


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
    if text.startswith(":."):
        context, colon, name = text[1:].partition(":")
        if colon:
            return QualifiedSubject(context, name)
    return QualifiedSubject(DEFAULT_CONTEXT, text)


def context_of(text: str) -> str:
    return parse(text).context


def qualify(text: str, parent: str) -> str:
    """Qualify a name used by the subject `parent`: without a context, it is in that of `parent`."""
    found = parse(text)
    if found.context == DEFAULT_CONTEXT and not text.startswith(":.:"):
        return str(QualifiedSubject(context_of(parent), found.name))
    return str(found)


def is_valid(text: str) -> bool:
    """Whether something may be registered under the name."""
    name = parse(text).name
    return 0 < len(text) <= LENGTH_MAX and bool(name) and text.isprintable() and name not in ("__GLOBAL", "__EMPTY")


def matches(text: str, prefix: str) -> bool:
    """Whether a subject begins with `prefix`, which names its context; `:*:` is any."""
    if prefix.startswith(ANY_CONTEXT):
        return parse(text).name.startswith(prefix.removeprefix(ANY_CONTEXT))
    wanted, found = parse(prefix), parse(text)
    return found.context == wanted.context and found.name.startswith(wanted.name)
