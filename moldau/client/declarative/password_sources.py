"""Reads or generates the passwords of declared users, without showing them."""

from __future__ import annotations

import os
import secrets

from moldau.client.declarative.items import InvalidDeclaration, PasswordSource
from moldau.core.base.syncs import sync_file
from moldau.core.base.text import decode_text

PASSWORD_BYTES = 24


def password(source: PasswordSource, *, dry: bool = False) -> str:
    """Read a password from its source, or generate one.

    A generated password is saved in a file that only the owner can read.

    Raise InvalidDeclaration if the password is not available. With `dry`, no file is generated.
    """
    if source.text:
        return source.text
    if source.variable:
        text = os.environ.get(source.variable, "")
        if not text:
            raise InvalidDeclaration(f"the password variable {source.variable} is not set")
        return text
    path = source.file or source.made
    if source.made and not os.path.exists(path):
        if dry:
            return ""
        return _generate_password(path)
    try:
        with open(path, "rb") as file:
            text = decode_text(file.read(), path).partition("\n")[0]
    except OSError as error:
        raise InvalidDeclaration(f"cannot read the password file {path}: {error.strerror}") from None
    if not text:
        raise InvalidDeclaration(f"the first line of the password file {path} is empty")
    return text


def _generate_password(path: str) -> str:
    generated = secrets.token_urlsafe(PASSWORD_BYTES)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(f"{generated}\n")
        file.flush()
        sync_file(file.fileno())
    return generated
