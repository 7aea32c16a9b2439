"""What tiered storage needs from an object store and from encryption, and how they fail."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from moldau.core.base.errors import MoldauError


class RemoteError(MoldauError):
    """A job failed, and can be tried again. A write may have taken effect."""


class Conflict(RemoteError):
    """A conditional write found another version."""


class DamagedObject(RemoteError):
    """An object is missing, or cannot be decoded. Trying again does not help."""


class NotOwner(RemoteError):
    """This cluster may not write to the prefix."""


class Superseded(RemoteError):
    """The claim has a stamp that this cluster has not issued, or that is newer than the job."""


class StoredObject(NamedTuple):
    content: bytes
    version: str


class ObjectStore(Protocol):
    """Keys are paths below the prefix. All methods block, may be called from several threads, and raise RemoteError."""

    def get(self, key: str) -> StoredObject | None:
        """None if there is no such object."""

    def put(self, key: str, content: bytes) -> None:
        """Store an object durably, and verify it."""

    def replace(self, key: str, content: bytes, version: str | None) -> str:
        """Store an object if it has this version, or for None if it is absent. Returns the new one. Raises Conflict."""

    def folders(self, path: str) -> list[str]:
        """The names of the folders directly below `path`."""

    def delete_folder(self, path: str) -> None:
        """Delete every object below `path`."""


class Cipher(Protocol):
    """Encrypts the objects of one segment. An object can be decrypted only under its own name."""

    def encrypt(self, name: str, content: bytes) -> bytes: ...

    def decrypt(self, name: str, content: bytes) -> bytes:
        """Raises ValueError."""


class KeyRing(Protocol):
    """The master keys. Each segment has a data key, which is stored wrapped: NAME:BASE64. Methods raise ConfigError."""

    def new_key(self) -> str:
        """A wrapped data key."""

    def cipher(self, wrapped: str) -> Cipher:
        """Raises ValueError if the master key is unknown or wrong."""

    def rewrap(self, wrapped: list[str]) -> list[str]:
        """Wrap data keys with the current master key. Empty ones and those that cannot be unwrapped stay."""
