"""The principal of a forwarded request, as an Envelope carries it."""

from __future__ import annotations

from moldau.core.protocol.schema import EXTENSION_TAGS_FROM, array, boolean, message, string


@message("data", -1, "0", flexible="0+")
class DefaultPrincipalData:
    """A principal's type and name, and whether it authenticated with a delegation token."""

    type: str = string()
    name: str = string()
    token_authenticated: bool = boolean()
    # The groups that the principal belongs to. This is a Moldau extension, which Apache Kafka ignores.
    groups: list[str] = array(string(), tag=EXTENSION_TAGS_FROM)
