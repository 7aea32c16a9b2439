"""Defines the options that name an OpenID Connect provider, for the console and for `moldau login`."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import file_option, pairs_option, repeated_option
from moldau.cli.common.options import F, option_group
from moldau.client.oidc.model import OidcSettings, require_extra
from moldau.security.tls.trust import https_cas

if TYPE_CHECKING:
    from moldau.client.oidc.provider import IdentityProvider


def oidc_options(prefix: str) -> Callable[[F], F]:
    """Return the provider's options, whose names start with `prefix`. Pass their values to `oidc_settings`."""
    return option_group(
        click.option(f"{prefix}issuer", "issuer", metavar="URL", help="The issuer URL of an OpenID Connect provider."),
        click.option(f"{prefix}client-id", "client_id", metavar="ID", help="The client id at that provider."),
        click.option(
            f"{prefix}client-secret",
            "client_secret",
            envvar="MOLDAU_OIDC_CLIENT_SECRET",
            metavar="TEXT",
            help="The client's secret, if it has one.  [env: MOLDAU_OIDC_CLIENT_SECRET]",
        ),
        repeated_option(
            f"{prefix}scope", "scopes", metavar="SCOPE", help="A scope besides openid and profile; may be repeated."
        ),
        pairs_option(
            f"{prefix}parameter",
            "parameters",
            help="A parameter of the authorization request, such as audience=kafka; may be repeated.",
        ),
        file_option(
            f"{prefix}ca",
            "ca_file",
            help="The CA certificates of the provider.  [default: the system's, and https.ca.location]",
        ),
    )


def oidc_settings(prefix: str, flags: Mapping[str, Any], client: Mapping[str, str]) -> OidcSettings | None:
    """Return the provider's settings, or None if no option names a provider. Raise CliError if they are incomplete.

    `client` has the Kafka client's settings, which may name the provider's CAs too.
    """
    if not any(flags[name] for name in ("issuer", "client_id", "scopes", "parameters", "ca_file")):
        return None
    if not (flags["issuer"] and flags["client_id"]):
        raise CliError(f"single sign-on needs both {prefix}issuer and {prefix}client-id", code=Exit.USAGE)
    return OidcSettings(
        issuer=flags["issuer"],
        client_id=flags["client_id"],
        client_secret=flags["client_secret"] or "",
        scopes=flags["scopes"],
        parameters=dict(flags["parameters"]),
        ca_file=os.path.abspath(flags["ca_file"]) if flags["ca_file"] else "",
        # The path becomes absolute, because a saved login is refreshed in any folder.
        https_cas={
            name: os.path.abspath(value) if os.path.exists(value) else value
            for name, value in https_cas(client).items()
        },
    )


def identity_provider(settings: OidcSettings) -> IdentityProvider:
    """Return a client of the provider. Raise ConfigError if the settings are invalid or the `sso` extra is missing."""
    require_extra()
    from moldau.client.oidc.provider import IdentityProvider

    return IdentityProvider(settings)
