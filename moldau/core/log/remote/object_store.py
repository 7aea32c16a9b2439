"""Defines the interfaces and errors of the object store and the encryption that tiered storage uses."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from moldau.core.base.errors import MoldauError
from moldau.core.base.files import Buffer


class RemoteError(MoldauError):
    """A job failed, and can be tried again. A write may have taken effect."""


class Conflict(RemoteError):
    """A conditional write found another version."""


class DamagedObject(RemoteError):
    """An object is missing, or cannot be decoded. Trying again does not help."""


class NotOwner(RemoteError):
    """This cluster does not own the remote storage location (a bucket and key prefix), and may not write to it."""


class Superseded(RemoteError):
    """The claim, an object that names the owner of the remote storage location, has changed unexpectedly.

    Either a clone of this cluster has updated the claim, or the job was created before the last update.
    """


class StoredObject(NamedTuple):
    content: Buffer
    version: str


class ObjectStore(Protocol):
    """Stores objects by their path below the configured URL.

    All methods block, are thread-safe and may raise RemoteError.
    """

    def get(self, key: str) -> StoredObject | None:
        """Return an object's content and version, or None if it does not exist."""

    def put(self, key: str, content: bytes) -> None:
        """Store an object durably, and verify it."""

    def replace(self, key: str, content: bytes, version: str | None) -> str:
        """Store an object only if its current version is `version`, and return the new version.

        A `version` of None requires that the object does not exist. Raise Conflict if the condition fails.
        """

    def folders(self, path: str) -> list[str]:
        """Return the names of the folders directly below `path`."""

    def delete_folder(self, path: str) -> None:
        """Delete every object below `path`."""


class Cipher(Protocol):
    """Encrypts the objects of one segment. An object can be decrypted only under its own name."""

    def encrypt(self, name: str, content: bytes) -> bytes: ...

    def decrypt(self, name: str, content: Buffer) -> bytes:
        """Decrypt the object `name`. Raise ValueError if it was changed or has another key or name."""


class KeyRing(Protocol):
    """Holds the master keys, which wrap (encrypt) the data key of each segment.

    A wrapped key has the form NAME:BASE64. The methods may raise ConfigError.
    """

    def new_key(self) -> str:
        """Generate a data key, and return it wrapped with the current master key."""

    def cipher(self, wrapped: str) -> Cipher:
        """Return the cipher for a wrapped data key. Raise ValueError if the master key is unknown or wrong."""

    def rewrap(self, wrapped: list[str]) -> list[str]:
        """Wrap data keys with the current master key. A key that is empty or cannot be unwrapped is kept as it is."""
