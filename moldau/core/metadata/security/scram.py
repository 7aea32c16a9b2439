"""SCRAM credentials in the metadata (KIP-554): lookup and AlterUserScramCredentials. Pure.

Passwords and client proofs are never stored.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import delegation_tokens
from moldau.core.protocol.stored.metadata import (
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from moldau.security.sasl.scram import (
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    ScramCredential,
    ScramMechanism,
    credential,
    salted_password,
)

KIND = "scram"
_TWICE = "A user credential cannot be altered twice in the same request"


class ScramDeletion(NamedTuple):
    """A credential to delete. `mechanism` comes from the wire and may be invalid."""

    name: str
    mechanism: int


class ScramUpsertion(NamedTuple):
    """A credential to set, from the password that the client salted."""

    name: str
    mechanism: int
    iterations: int
    salt: bytes
    salted_password: bytes


@dataclass(frozen=True, slots=True)
class ScramLogin:
    """The credentials with which a node logs in to other nodes."""

    name: str
    mechanism: ScramMechanism
    password: str = field(repr=False)

    def matches(self, stored: ScramCredential | None) -> bool:
        """Takes a few milliseconds."""
        if stored is None:
            return False
        salted = salted_password(self.mechanism, self.password, stored.salt, stored.iterations)
        return credential(self.mechanism, salted, stored.salt, stored.iterations) == stored

    def works(self, image: MetadataImage) -> bool:
        return self.matches(find(image, self.name, self.mechanism))


ScramResults = Mapping[str, Refusal | None]


def find(image: MetadataImage, name: str, mechanism: ScramMechanism) -> ScramCredential | None:
    return _credential_in(image.kept.get((KIND, name, int(mechanism))))


def exists(image: MetadataImage, name: str) -> bool:
    return any((KIND, name, int(mechanism)) in image.kept for mechanism in ScramMechanism)


def any_credential(image: MetadataImage, mechanism: ScramMechanism) -> ScramCredential | None:
    return _credential_in(next((each for key, each in image.kept.items() if key[::2] == (KIND, mechanism)), None))


def _credential_in(record: UserScramCredentialRecord | None) -> ScramCredential | None:
    if record is None:
        return None
    return ScramCredential(record.salt, record.stored_key, record.server_key, record.iterations)


def users(image: MetadataImage) -> dict[str, list[tuple[int, int]]]:
    """(mechanism, iterations) of every user who has credentials, by name."""
    found: dict[str, list[tuple[int, int]]] = {}
    for key, record in image.kept.items():
        if key[0] == KIND:
            found.setdefault(record.name, []).append((record.mechanism, record.iterations))
    return {name: sorted(found[name]) for name in sorted(found)}


def decide_alteration(
    image: MetadataImage,
    deletions: Sequence[ScramDeletion],
    upsertions: Sequence[ScramUpsertion],
    in_use: Collection[ScramLogin] = (),
) -> Decision[ScramResults]:
    """One result per user. A user who is named twice is not altered at all.

    A change that ends one of the logins `in_use` is made, but its result has a warning: a message with the code NONE.
    """
    outcomes: dict[str, Refusal | None] = {}
    records: dict[str, MetadataRecord] = {}
    wanted: list[ScramDeletion | ScramUpsertion] = [*deletions, *upsertions]
    for one in wanted:
        if outcomes.get(one.name) is not None:
            continue
        if records.pop(one.name, None) is not None:
            outcomes[one.name] = Refusal(ErrorCode.DUPLICATE_RESOURCE, _TWICE)
            continue
        problem = _problem(image, one)
        outcomes[one.name] = problem or _lockout_warning(image, one, in_use)
        if problem is None:
            records[one.name] = _record(one)
    return Decision([*records.values(), *_token_removals(image, records.values())], outcomes)


def _token_removals(image: MetadataImage, records: Iterable[MetadataRecord]) -> list[MetadataRecord]:
    """A user who loses its last credential loses its delegation tokens, or it could log in again with them."""
    deleted = {
        delegation_tokens.USER + each.name
        for each in records
        if isinstance(each, RemoveUserScramCredentialRecord)
        and not any((KIND, each.name, int(other)) in image.kept for other in ScramMechanism if other != each.mechanism)
    }
    owned = (token for token in delegation_tokens.tokens(image) if token.owner in deleted) if deleted else ()
    return [RemoveDelegationTokenRecord(token_id=token.token_id) for token in owned]


def _problem(image: MetadataImage, one: ScramDeletion | ScramUpsertion) -> Refusal | None:
    if not one.name:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if one.mechanism not in set(ScramMechanism):
        return Refusal(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    if isinstance(one, ScramDeletion):
        missing = (KIND, one.name, one.mechanism) not in image.kept
        text = "Attempt to delete a user credential that does not exist"
        return Refusal(ErrorCode.RESOURCE_NOT_FOUND, text) if missing else None
    if one.iterations < ITERATIONS_MIN:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations")
    if one.iterations > ITERATIONS_MAX:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations")
    if not one.salted_password:  # anyone could authenticate with it
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Salted password must not be empty")
    return None


def _lockout_warning(
    image: MetadataImage, change: ScramDeletion | ScramUpsertion, in_use: Collection[ScramLogin]
) -> Refusal | None:
    """Open connections would hide the damage until the next election or restart, which then stops the cluster."""
    for login in in_use:
        if (login.name, login.mechanism) != (change.name, change.mechanism) or not login.works(image):
            continue
        record = _record(change)
        if not isinstance(record, UserScramCredentialRecord) or not login.matches(_credential_in(record)):
            text = (
                f"the cluster's nodes log in to each other as {login.name}, and can no longer reconnect. Restart each "
                "with a valid login now, and the active controller last: until then, an election stops the cluster"
            )
            return Refusal(ErrorCode.NONE, text)
    return None


def _record(one: ScramDeletion | ScramUpsertion) -> MetadataRecord:
    if isinstance(one, ScramDeletion):
        return RemoveUserScramCredentialRecord(name=one.name, mechanism=one.mechanism)
    made = credential(ScramMechanism(one.mechanism), one.salted_password, one.salt, one.iterations)
    return UserScramCredentialRecord(
        name=one.name,
        mechanism=one.mechanism,
        salt=made.salt,
        stored_key=made.stored_key,
        server_key=made.server_key,
        iterations=made.iterations,
    )
