"""`moldau cert`: a small certificate authority (CA) whose files brokers and clients can use directly.

DIR/ca.pem    the CA certificate (public)        DIR/ca.key    the CA key (secret)
DIR/NAME.pem  the key and certificate of NAME (secret)
"""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime
from pathlib import Path

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.output import message
from moldau.core.base.extras import install_command

AUTHORITY = "ca"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_directory = click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path),
    default="certs",
    show_default=True,
    help="The certificate directory.",
)
DAYS = click.IntRange(1, 36_500)


@click.group()
def cert() -> None:
    """Create TLS certificates for development and small sites.

    These commands need the extra `security`. All clients need certs/ca.pem. The file certs/NAME.pem holds a key and its
    certificate, for ssl.keystore.location.
    """


@cert.command()
@click.argument("name", default="Moldau authority")
@click.option("--days", type=DAYS, default=3650, show_default=True, help="Validity in days.")
@_directory
def ca(name: str, days: int, directory: Path) -> None:
    """Create a certificate authority (CA).

    Do not store its key (DIR/ca.key) on a broker.
    """
    _require_cryptography()
    from moldau.security.tls import certificates

    if (directory / f"{AUTHORITY}.key").exists():
        raise CliError(f"{directory} already has a certificate authority: use another --dir", code=Exit.USAGE)
    authority = certificates.authority(name, datetime.now(UTC), days)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    _write(directory / f"{AUTHORITY}.key", authority.key, 0o600)
    _write(directory / f"{AUTHORITY}.pem", authority.certificate, 0o644)
    message(f"{directory / AUTHORITY}.pem is the CA certificate for the truststores of clients and brokers")


@cert.command()
@click.argument("name")
@repeated_option("--host", "hosts", metavar="HOST", help="A broker's host name or IP address; may be repeated.")
@click.option("--days", type=DAYS, default=365, show_default=True, help="Validity in days.")
@_directory
def issue(name: str, hosts: tuple[str, ...], days: int, directory: Path) -> None:
    """Issue a certificate for a broker (--host) or a client.

    A client's principal is User:CN=NAME.

    \b
    Example:
      moldau cert issue broker --host localhost --host 127.0.0.1
      moldau serve --listener SSL://0.0.0.0:9093 -X ssl.keystore.type=PEM -X ssl.keystore.location=certs/broker.pem
    """
    path = directory / f"{name}.pem"
    if not _NAME.fullmatch(name) or name == AUTHORITY:
        raise CliError(f"{name} is not a valid certificate name", code=Exit.USAGE)
    if path.exists():
        raise CliError(f"{path} already exists", hint=f"`moldau cert rotate {name}` replaces it", code=Exit.USAGE)
    _issue(directory, path, name, hosts, days)


@cert.command()
@click.argument("names", nargs=-1)
@click.option("--days", type=DAYS, default=365, show_default=True, help="Validity in days.")
@_directory
def rotate(names: tuple[str, ...], days: int, directory: Path) -> None:
    """Reissue the named certificates, or all, with new keys.

    A running broker reloads its certificate automatically.

    \b
    Example:
      moldau cert rotate broker
    """
    _require_cryptography()
    from moldau.security.tls import certificates

    paths = [directory / f"{name}.pem" for name in names] or sorted(directory.glob("*.pem"))
    for path in paths:
        if path.stem != AUTHORITY:
            before = path.read_bytes()
            _issue(directory, path, certificates.name_of(before), certificates.hosts_of(before), days)


def _issue(directory: Path, path: Path, name: str, hosts: tuple[str, ...] | list[str], days: int) -> None:
    """Issue a key and a certificate with the CA in `directory`, and write both to `path`."""
    _require_cryptography()
    from moldau.security.tls import certificates

    try:
        authority = certificates.KeyAndCertificate(
            (directory / f"{AUTHORITY}.key").read_bytes(), (directory / f"{AUTHORITY}.pem").read_bytes()
        )
    except FileNotFoundError:
        hint = "`moldau cert ca` creates one"
        raise CliError(f"no certificate authority in {directory}", hint=hint, code=Exit.NOT_FOUND) from None
    with usage_errors("--host", caught=certificates.InvalidHostName):
        issued = certificates.issue(authority, name, hosts, datetime.now(UTC), days)
    _write(path, issued.key + issued.certificate, 0o600)
    message(f"{path}: key and certificate, valid for {days} days")


def _write(path: Path, text: bytes, mode: int) -> None:
    """Write a file atomically, because a broker may be reading the file that is replaced."""
    partial = path.with_name(f".{path.name}.{os.getpid()}")
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with open(descriptor, "wb") as file:
        file.write(text)
    partial.replace(path)


def _require_cryptography() -> None:
    try:
        import moldau.security.tls.certificates  # noqa: F401
    except ImportError:
        raise CliError("`moldau cert` needs the package cryptography", hint=install_command("security")) from None
