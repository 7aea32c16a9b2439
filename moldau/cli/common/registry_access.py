"""Connects commands to a schema registry, and converts its errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.platform_defaults import platform_use
from moldau.cli.common.rest_options import RestLogin, login_hint, rest_target
from moldau.client.net.http_client import service_cas
from moldau.client.oidc.saved_login import current_token
from moldau.core.net.access_token import supports_token_settings
from moldau.serialization.registry_client import RegistryClient, RegistryRejected, RegistryUnreachable

DEFAULT_URL = "http://localhost:8081"
KINDS = {".avsc": "AVRO", ".json": "JSON", ".proto": "PROTOBUF"}
REGISTRY_HINT = "`moldau registry` starts a registry; --registry URL selects another address"
_NOT_FOUND = 404
_INCOMPATIBLE = 409
_DENIED = (401, 403)


@contextmanager
def registry_client(login: RestLogin) -> Iterator[RegistryClient]:
    """Yield a client for the schema registry, and convert its errors to CliError."""
    with closing(client_of(login)) as client:
        try:
            yield client
        except RegistryUnreachable as error:
            raise CliError(str(error), hint=platform_use().hint or REGISTRY_HINT, code=Exit.TIMEOUT) from None
        except RegistryRejected as error:
            raise registry_error(error) from None


def client_of(login: RestLogin) -> RegistryClient:
    """Return a client for the registry that the options, the profile or this folder's platform select."""
    url, settings = rest_target(login, "registry", DEFAULT_URL)
    user = settings.get("sasl.username", "")
    password = settings.get("sasl.password", "")
    token: str | Callable[[], str] = ""
    if settings.get("sasl.mechanism", settings.get("sasl.mechanisms", "")) == "OAUTHBEARER":
        user = password = ""
        if supports_token_settings(settings):
            current_token(settings)  # report an unusable login at once
            token = lambda: current_token(settings).text  # noqa: E731 - the client may outlive a token
    return RegistryClient(
        url,
        user=user,
        password=password,
        token=token,
        cas=service_cas(settings),
        timeout_s=login.timeout_s,
    )


def registry_error(error: Any) -> CliError:
    """Return the message, hint and exit code for a registry's error response."""
    if error.status == _NOT_FOUND:
        return CliError(str(error), code=Exit.NOT_FOUND, hint="`moldau schema list` lists the subjects")
    if error.status in _DENIED:
        return CliError(str(error), code=Exit.DENIED, hint=login_hint())
    if error.status == _INCOMPATIBLE:
        from moldau.serialization.compatibility import plain_lines

        return _incompatible("; ".join(plain_lines([str(error)])))
    return CliError(str(error))


def _incompatible(why: str) -> CliError:
    hint = (
        "`moldau schema diff SUBJECT --file FILE` shows the changes, and `moldau schema compat SUBJECT` shows the level"
    )
    return CliError(f"the schema is incompatible: {why}", code=Exit.CHECK_FAILED, hint=hint)


def schema_type_of(file: str, kind: str | None = None) -> str:
    """Return the schema type (AVRO, JSON or PROTOBUF) from `kind`, or else from the file's extension.

    Raise CliError if neither gives a type.
    """
    schema_type = kind or KINDS.get(Path(file).suffix.lower())
    if schema_type is None:
        raise CliError(f"{file}: unknown schema type", hint="--type AVRO, JSON or PROTOBUF", code=Exit.USAGE)
    return schema_type.upper()
