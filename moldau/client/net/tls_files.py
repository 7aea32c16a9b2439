"""The files behind a client's TLS settings, including the settings file from which an inline PEM text was read."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import NamedTuple

from moldau.security.tls.reloading import Reloading

CA_SETTINGS = ("ssl.ca.location", "ssl.ca.pem")
_PATH_SETTINGS = (
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.keystore.location",
    "ssl.crl.location",
)
_PEM_SETTINGS = ("ssl.ca.pem", "ssl.certificate.pem", "ssl.key.pem")
SYSTEM_CAS = "probe"  # librdkafka's value of ssl.ca.location for them


class _Origin(NamedTuple):
    path: str
    texts: Reloading[Mapping[str, str]]


# By setting and text. Settings are copied and merged on their way to a client, so a text is all that identifies them.
_origins: dict[tuple[str, str], _Origin] = {}


def follow_inline_pem(
    path: str, read: Callable[[], Mapping[str, str]], earlier: Mapping[str, str] | None = None
) -> None:
    """Renew the PEM texts of a settings file, such as a tenant's saved login, when that file is replaced.

    `read` returns the file's settings in librdkafka's names. Its other settings are read only at startup.
    `earlier` has texts that another process read from it, perhaps before it was replaced.
    """
    if not os.path.isfile(path):  # a pipe can be read only once
        return
    first = {name: text for name, text in (earlier or read()).items() if name in _PEM_SETTINGS}

    def texts() -> Mapping[str, str]:
        settings = read()
        if missing := [name for name in first if not settings.get(name)]:
            raise ValueError(f"it no longer has {missing[0]}")
        return {name: settings[name] for name in first}

    if first:
        _origins.update(dict.fromkeys(first.items(), _Origin(path, Reloading([path], texts))))


def tls_files(settings: Mapping[str, str]) -> list[str]:
    """The files and directories from which a client with these settings gets its certificates and keys."""
    paths = [settings.get(name, "") for name in _PATH_SETTINGS]
    paths += (origin.path for origin in _origins_of(settings).values())
    return [path for path in dict.fromkeys(paths) if path not in ("", SYSTEM_CAS)]


def inline_pem_files(settings: Mapping[str, str]) -> dict[str, str]:
    """The file that each inline PEM text follows, by setting. A child process needs them beside the settings."""
    return {name: origin.path for name, origin in _origins_of(settings).items()}


def with_current_pem(settings: Mapping[str, str]) -> dict[str, str]:
    """The settings with the PEM texts that their file has now."""
    return {**settings, **{name: origin.texts.get()[name] for name, origin in _origins_of(settings).items()}}


def _origins_of(settings: Mapping[str, str]) -> dict[str, _Origin]:
    return {name: origin for name in _PEM_SETTINGS if (origin := _origins.get((name, settings.get(name, ""))))}
