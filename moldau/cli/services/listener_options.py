"""The options that secure the HTTP listener of a Connect worker, a stream program or a projection."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import click

from moldau.cli.common.option_kinds import repeated_option

certificate_option = click.option(
    "--certificate",
    default="",
    metavar="PATH",
    help="For https: a PEM file with key and certificate, or a directory with tls.key and tls.crt.",
)


def listener_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --certificate, --login and --name to a command, which receives them as `security`."""

    @certificate_option
    @click.option("--login", is_flag=True, help="HTTP callers log in as users of the cluster, and its ACLs apply.")
    @repeated_option(
        "--name",
        "names",
        metavar="HOST",
        help="A host name that HTTP callers may use without --login; may be repeated.",
    )
    @functools.wraps(command)
    def with_security(*args: Any, certificate: str, login: bool, names: tuple[str, ...], **kwargs: Any) -> Any:
        from moldau.worker.listener import ListenerSecurity

        return command(*args, security=ListenerSecurity(certificate, login, names), **kwargs)

    return with_security
