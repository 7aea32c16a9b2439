"""Redacts secrets from text: known secret values, and anything that looks like a secret."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import HIDDEN
from moldau.security.sasl.jaas import jaas_options

# The minimum length of a secret that is redacted. Redacting shorter values would garble the text and protect nothing.
SHORTEST = 4

SECRET_WORDS = (
    r"pass(?:word|wd|phrase)|secret|token|credential|(?:api|access|account|private)[._-]?key|jaas|keystore\.key"
    r"|key\.pem|user\.info"
)
_HARMLESS = (".ms", ".url", ".class", ".enable", ".name")
_SECRET_NAME = re.compile(SECRET_WORDS, re.IGNORECASE)
_VALUE = r"""(?:\\?"(?:[^"\\]|\\.)*"|'[^']*'|[^\s,;&"'<>]+)"""
_SECRET_PATTERNS = [
    (re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL), HIDDEN),
    (re.compile(r"(LoginModule\b)[^\n]*"), rf"\1 {HIDDEN}"),
    (re.compile(r"(\bauthorization\b\W{1,8}(?:basic|bearer)\s+)[^\s\"']+", re.IGNORECASE), rf"\1{HIDDEN}"),
    (re.compile(r"(\bbearer\s+)[\w.~+/=-]+", re.IGNORECASE), rf"\1{HIDDEN}"),
    (re.compile(r"\beyJ[\w-]{8,}\.[\w-]+\.[\w-]*"), HIDDEN),  # a JSON Web Token
    (re.compile(r"(://[^\s/:@\"']*:)[^\s/@\"']+@"), rf"\1{HIDDEN}@"),
    (re.compile(rf"""((?:{SECRET_WORDS})[\w.-]{{0,200}}\\?["']?\s*[=:]\s*){_VALUE}""", re.IGNORECASE), rf"\1{HIDDEN}"),
    (
        re.compile(rf"((?<!-)--[\w-]{{0,80}}(?:{SECRET_WORDS})[\w-]{{0,80}}\s+)(?!-){_VALUE}", re.IGNORECASE),
        rf"\1{HIDDEN}",
    ),
]


def is_secret_name(name: str) -> bool:
    """Return whether a setting or variable of this name may hold a secret."""
    return _SECRET_NAME.search(name) is not None


def secrets_in(named: Mapping[str, str]) -> set[str]:
    """Return the secret values among settings or variables, including the passwords inside JAAS configs."""
    secrets: set[str] = set()
    for name, text in named.items():
        if not is_secret_name(name) or name.lower().endswith(_HARMLESS):
            continue
        secrets.update({text.strip(), *text.splitlines()})
        try:
            options = jaas_options(text)
        except ConfigError:
            continue
        secrets.update(value for key, value in options.items() if is_secret_name(key) or key.startswith("user_"))
    return secrets


class Redactor:
    """Replaces the known secrets, and text that matches a secret pattern."""

    def __init__(self, known: Iterable[str]) -> None:
        texts = sorted({secret for secret in known if len(secret) >= SHORTEST}, key=len, reverse=True)
        self._known = re.compile("|".join(map(re.escape, texts))) if texts else None

    def __call__(self, text: str) -> str:
        text = self.without_known(text)
        for pattern, instead in _SECRET_PATTERNS:
            text = pattern.sub(instead, text)
        return text

    def without_known(self, text: str) -> str:
        """Redact only the known secret values, without applying the patterns.

        Use this for Moldau's own messages, in which the patterns would also hide harmless examples.
        """
        return text if self._known is None else self._known.sub(HIDDEN, text)
