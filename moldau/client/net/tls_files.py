"""Tracks the files that a client's TLS settings come from, so that renewed certificates can be reloaded.

This includes the properties file from which an inline PEM text was read.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import NamedTuple

from moldau.security.tls.reloading import Reloading
from moldau.security.tls.trust import HTTPS_CA_SETTINGS, SYSTEM_CAS

CA_SETTINGS = ("ssl.ca.location", "ssl.ca.pem", *HTTPS_CA_SETTINGS)
_PATH_SETTINGS = (
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.keystore.location",
    "ssl.crl.location",
    "https.ca.location",
)
_PEM_SETTINGS = ("ssl.ca.pem", "ssl.certificate.pem", "ssl.key.pem")


class _Origin(NamedTuple):
    path: str
    texts: Reloading[Mapping[str, str]]


# Maps (setting name, PEM text) to the file that the text came from. The text is part of the key because settings are
# copied and merged before they reach a client, so nothing else identifies their source.
_origins: dict[tuple[str, str], _Origin] = {}


def follow_inline_pem(
    path: str, read: Callable[[], Mapping[str, str]], earlier: Mapping[str, str] | None = None
) -> None:
    """Register a settings file, so that its inline PEM texts are reloaded when the file is replaced.

    `read` returns the file's settings with librdkafka's names. Only the PEM texts are reloaded. `earlier` has the texts
    that another process read from the file, which may be outdated by now.
    """
    if not os.path.isfile(path):  # do not watch a pipe, which can be read only once
        return
    first = {name: text for name, text in (earlier or read()).items() if name in _PEM_SETTINGS}

    def texts() -> Mapping[str, str]:
        settings = read()
        if missing := [name for name in first if not settings.get(name)]:
            raise ValueError(f"the file no longer has {missing[0]}")
        return {name: settings[name] for name in first}

    if first:
        _origins.update(dict.fromkeys(first.items(), _Origin(path, Reloading([path], texts))))


def tls_files(settings: Mapping[str, str]) -> list[str]:
    """Return the files and directories that hold a client's certificates and keys."""
    paths = [settings.get(name, "") for name in _PATH_SETTINGS]
    paths += (origin.path for origin in _origins_of(settings).values())
    return [path for path in dict.fromkeys(paths) if path not in ("", SYSTEM_CAS)]


def inline_pem_files(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the source file of each inline PEM setting, so that a child process can reload it too."""
    return {name: origin.path for name, origin in _origins_of(settings).items()}


def with_current_pem(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings with each inline PEM text replaced by the current text from its source file."""
    return {**settings, **{name: origin.texts.get()[name] for name, origin in _origins_of(settings).items()}}


def _origins_of(settings: Mapping[str, str]) -> dict[str, _Origin]:
    """Return the registered source file of each inline PEM text in `settings`, by setting name."""
    return {name: origin for name in _PEM_SETTINGS if (origin := _origins.get((name, settings.get(name, ""))))}
