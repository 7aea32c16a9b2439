"""Finds and hides the secrets in a connector's config, and restores them when a client sends the config back.

This module does no I/O. The worker's REST API, `moldau apply`, `moldau export` and the console use it. A config
provider reference is not a secret. The argument `passwords` names the settings that a connector declares as secret.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from urllib.parse import unquote, unquote_plus

from moldau.core.base.options import HIDDEN
from moldau.security.redaction import SECRET_WORDS, secrets_in

_SECRET_NAME = re.compile(
    rf"{SECRET_WORDS}|(?:^|[._-])(?:pass|pwd|auth|authorization)$"
    r"|(?<!partition)(?<!primary)(?<!message)(?<!record)(?<!routing)(?<!sort)[._-]key$",
    re.IGNORECASE,
)
# Settings that describe a secret but do not contain one, such as `basic.auth.credentials.source`.
_HARMLESS = re.compile(r"\.(?:ms|url|class|enabled?|name|source|location|path|file|type|mode|columns?|fields?)$")
_REFERENCE = re.compile(r"\$\{[^{}]*\}")

_PARAMETER = rf"[\w.-]{{0,40}}?(?:{SECRET_WORDS}|pwd|sig|signature|(?<!ssl)key)"
_USER = r"(?>(?:\$\{[^{}]{0,500}\}|\$(?!\{)|[^/:?\s\[$])*)"
_NO_PORT = r"(?!\d+[/?,;])"  # in `host:5432/a@b`, the text after the colon is not a password
# Patterns for secrets that are only a part of a value. Each ends with a capture group that matches the secret.
_EMBEDDED = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        # user:password@host, also with an unescaped @, / or ? in the password.
        rf"://{_USER}:({_NO_PORT}(?:(?!://)[^?])+(?=@)|[^/?]+(?=@)|{_NO_PORT}(?:(?!://)[^@])+(?=@))",
        r"https?://([^/:@?\s]+)(?=@)",  # a token in place of the user
        r"jdbc:oracle:\w+:\w+/([^@]{1,200})(?=@)",
        rf"[?&]{_PARAMETER}=([^&]+)",
        rf";{_PARAMETER}=(\{{[^}}]{{0,500}}\}}|[^;]+)",
        rf"""(?:^|[\s,])[\w.-]{{0,40}}?(?:{SECRET_WORDS}|pwd)=("(?:[^"\\]|\\.)+"|'[^']+'|[^\s,;]+)""",
        rf'(?:{SECRET_WORDS}|authorization)"\s?:\s?"((?:[^"\\]|\\.)+)(?=")',
        r"(?:authorization|api-key)\s?[:=]\s?(?:basic |bearer )?([^\s,;|]+)",
    )
]

# Settings that decide where a secret is sent, or how it is protected on the way.
_ADDRESS_NAME = re.compile(
    r"url|uri|host|server|endpoint|address|proxy|dsn|(?:^|[._-])port|protocol|mechanism|ssl|tls|converter$",
    re.IGNORECASE,
)
_ADDRESS = re.compile(r".*://.*|[\w.-]*[a-z.][\w.-]*:\d{2,5}(?:,.*)?", re.IGNORECASE | re.DOTALL)
# Each of these prefixes configures a separate client. A secret under a prefix is sent only to the addresses that are
# configured under the same prefix.
_CLIENTS = ("key.converter", "value.converter", "producer.override", "consumer.override")


def is_secret_setting(name: str) -> bool:
    """Return whether a setting's name suggests that its whole value is a secret."""
    return _SECRET_NAME.search(name) is not None and _HARMLESS.search(name) is None


def hide_value(name: str, value: str, passwords: Collection[str] = ()) -> str:
    """Return a setting's value with any secret in it hidden."""
    if name in passwords or is_secret_setting(name):
        return HIDDEN if _is_literal(value) else value
    return hide_embedded(value)


def hide_secrets(config: Mapping[str, str], passwords: Collection[str] = ()) -> dict[str, str]:
    """Return a connector's config with all secrets hidden."""
    return {name: hide_value(name, value, passwords) for name, value in config.items()}


def hide_embedded(text: str) -> str:
    """Return `text` with the passwords in URLs and connection strings hidden."""
    for pattern in _EMBEDDED:
        text = pattern.sub(_hide_group, text)
    return text


def _hide_group(match: re.Match[str]) -> str:
    """Return the matched text with its secret (group 1) hidden. A `${...}` reference stays visible."""
    return match[0].removesuffix(match[1]) + HIDDEN if _is_literal(match[1].strip("\"'")) else match[0]


def _is_literal(value: str) -> bool:
    """Return whether a value is neither empty nor a config provider reference (`${...}`)."""
    return bool(value) and not _REFERENCE.fullmatch(value)


def secret_values(config: Mapping[str, str], passwords: Collection[str] = ()) -> set[str]:
    """Return the secrets of a config, including the decoded and escaped forms that an error might quote."""
    whole = {name: value for name, value in config.items() if name in passwords or is_secret_setting(name)}
    secrets = {*secrets_in(whole), *(value.strip() for value in whole.values())}
    secrets |= {value.partition(":")[2] for name, value in whole.items() if name.endswith("user.info")}
    for value in config.values():
        for pattern in _EMBEDDED:
            for embedded in pattern.findall(value):
                secrets |= {embedded.strip("\"'{}"), unquote(embedded), unquote_plus(embedded)}
    return secrets | {repr(secret)[1:-1] for secret in secrets}


def restore_secrets(
    config: Mapping[str, str], stored: Mapping[str, str], passwords: Collection[str] = ()
) -> tuple[dict[str, str], dict[str, str]]:
    """Replace the hidden secrets in `config` with their `stored` values.

    Return the restored config, and an error message for each setting that cannot be restored. A secret is not restored
    if the address that it is sent to has changed. Otherwise a user could obtain the secret by pointing the connector at
    their own server.
    """
    restored = dict(config)
    problems = {}
    shown = hide_secrets(stored, passwords)
    changed = sorted(name for name in {*config, *stored} if config.get(name) not in (stored.get(name), shown.get(name)))
    for name, value in config.items():
        if HIDDEN not in value:
            continue
        if name not in stored:
            problems[name] = f"{HIDDEN} stands for a stored value, but there is no stored value: enter the real value"
        elif name in changed:
            problems[name] = f"the value has changed, so enter the secret itself in place of {HIDDEN}"
        elif moved := [key for key in changed if _is_address_of(name, key, config.get(key, ""))]:
            problems[name] = f"{moved[0]} has changed, so the stored secret is not used: enter the secret again"
        else:
            restored[name] = stored[name]
    return restored, problems


def _is_address_of(secret: str, name: str, value: str) -> bool:
    """Return whether the setting `name` affects where or how the setting `secret` is sent."""
    if name == "connector.class":
        return True
    is_address = not is_secret_setting(name) and bool(_ADDRESS_NAME.search(name) or _ADDRESS.fullmatch(value[:1000]))
    return is_address and _client_of(name) == _client_of(secret)


def _client_of(name: str) -> str:
    """Return the prefix of the converter or client that a setting belongs to, or an empty string."""
    return next((prefix for prefix in _CLIENTS if name.startswith(prefix)), "")
