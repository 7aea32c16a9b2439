"""Lets an OAUTHBEARER client say which user it expects to be, so that a later token cannot move it to another tenant.

    first login     broker: success, with the message "Logged in as red/alice"
    later logins    client: the SASL extension moldauUser=red/alice
                    broker: fails the login if the token is for another user

Only the broker knows which claims make up the user's name. Apache Kafka names no user, so it never gets the extension.
"""

from __future__ import annotations

from urllib.parse import quote, unquote

EXTENSION = "moldauUser"

_ANNOUNCEMENT = "Logged in as "
_MISMATCH = "the access token is for another user"
_SHOWN_MAX = 200  # the expected name comes from the client, and ends up in logs


def announcement(user: str) -> str:
    """Return the message with which a broker tells a client its user name."""
    return _ANNOUNCEMENT + user


def announced_user(message: str | None) -> str:
    """Return the user name in the message of a successful login, or "" if the broker has named none."""
    return message.removeprefix(_ANNOUNCEMENT) if message and message.startswith(_ANNOUNCEMENT) else ""


def extension_value(user: str) -> str:
    """Percent-encode a user name, because an extension's value must be ASCII and commas separate extensions."""
    return quote(user, safe="/@")


def user_in_extension(value: str) -> str:
    """Decode the user name in the extension's value."""
    return unquote(value)


def mismatch(expected: str, actual: str) -> str:
    """Return the reason for rejecting a token of the user `actual`."""
    return f"{_MISMATCH}: {actual!r} instead of {expected[:_SHOWN_MAX]!r}"


def mismatch_in(message: str | None) -> str:
    """Return the part of an error message that starts with the text of `mismatch`, or "" if there is none."""
    _, start, rest = (message or "").partition(_MISMATCH)
    return start + rest
