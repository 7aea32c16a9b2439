"""Looks up SCRAM credentials in the metadata, and handles AlterUserScramCredentials (KIP-554).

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
        """Return whether this login's password matches a stored credential. Hashing takes several milliseconds."""
        if stored is None:
            return False
        salted = salted_password(self.mechanism, self.password, stored.salt, stored.iterations)
        return credential(self.mechanism, salted, stored.salt, stored.iterations) == stored

    def works(self, image: MetadataImage) -> bool:
        """Return whether this login is valid with the credentials in `image`."""
        return self.matches(find(image, self.name, self.mechanism))


ScramResults = Mapping[str, Refusal | None]


def find(image: MetadataImage, name: str, mechanism: ScramMechanism) -> ScramCredential | None:
    return _credential_in(image.kept.get((KIND, name, int(mechanism))))


def exists(image: MetadataImage, name: str) -> bool:
    return any((KIND, name, int(mechanism)) in image.kept for mechanism in ScramMechanism)


def any_credential(image: MetadataImage, mechanism: ScramMechanism) -> ScramCredential | None:
    """Return the SCRAM credential of an arbitrary user for this mechanism, or None if no user has one.

    Authentication uses it as the template for an unknown user's fake credential, so that clients cannot tell which
    users exist.
    """
    return _credential_in(next((record for key, record in image.kept.items() if key[::2] == (KIND, mechanism)), None))


def _credential_in(record: UserScramCredentialRecord | None) -> ScramCredential | None:
    if record is None:
        return None
    return ScramCredential(record.salt, record.stored_key, record.server_key, record.iterations)


def users(image: MetadataImage) -> dict[str, list[tuple[int, int]]]:
    """Return the (mechanism, iterations) of each user's credentials, by user name."""
    by_user: dict[str, list[tuple[int, int]]] = {}
    for key, record in image.kept.items():
        if key[0] == KIND:
            by_user.setdefault(record.name, []).append((record.mechanism, record.iterations))
    return {name: sorted(by_user[name]) for name in sorted(by_user)}


def decide_alteration(
    image: MetadataImage,
    deletions: Sequence[ScramDeletion],
    upsertions: Sequence[ScramUpsertion],
    in_use: Collection[ScramLogin] = (),
) -> Decision[ScramResults]:
    """Set and delete SCRAM credentials, with one result per user.

    A user who is named twice is not altered at all.

    `in_use` holds the credentials with which this node logs in to other nodes. A change that invalidates one of them is
    still applied. Its result has the error code NONE, and a warning as its message.
    """
    outcomes: dict[str, Refusal | None] = {}
    records: dict[str, MetadataRecord] = {}
    wanted: list[ScramDeletion | ScramUpsertion] = [*deletions, *upsertions]
    for change in wanted:
        if outcomes.get(change.name) is not None:
            continue
        if records.pop(change.name, None) is not None:
            outcomes[change.name] = Refusal(ErrorCode.DUPLICATE_RESOURCE, _TWICE)
            continue
        problem = _problem(image, change)
        outcomes[change.name] = problem or _lockout_warning(image, change, in_use)
        if problem is None:
            records[change.name] = _record(change)
    return Decision([*records.values(), *_token_removals(image, records.values())], outcomes)


def _token_removals(image: MetadataImage, records: Iterable[MetadataRecord]) -> list[MetadataRecord]:
    """Return the records that delete the tokens of users who lose their last SCRAM credential.

    Otherwise, a deleted user could still log in with a delegation token.
    """
    deleted = {
        delegation_tokens.USER + record.name
        for record in records
        if isinstance(record, RemoveUserScramCredentialRecord)
        and not any(
            (KIND, record.name, int(other)) in image.kept for other in ScramMechanism if other != record.mechanism
        )
    }
    owned = (token for token in delegation_tokens.tokens(image) if token.owner in deleted) if deleted else ()
    return [RemoveDelegationTokenRecord(token_id=token.token_id) for token in owned]


def _problem(image: MetadataImage, change: ScramDeletion | ScramUpsertion) -> Refusal | None:
    if not change.name:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if change.mechanism not in set(ScramMechanism):
        return Refusal(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    if isinstance(change, ScramDeletion):
        missing = (KIND, change.name, change.mechanism) not in image.kept
        text = "Attempt to delete a user credential that does not exist"
        return Refusal(ErrorCode.RESOURCE_NOT_FOUND, text) if missing else None
    if change.iterations < ITERATIONS_MIN:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations")
    if change.iterations > ITERATIONS_MAX:
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations")
    if not change.salted_password:  # with an empty salted password, anyone could log in
        return Refusal(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Salted password must not be empty")
    return None


def _lockout_warning(
    image: MetadataImage, change: ScramDeletion | ScramUpsertion, in_use: Collection[ScramLogin]
) -> Refusal | None:
    """Return a warning if a credential change would stop the nodes from logging in to each other.

    Open connections keep working, so the problem would stay hidden until an election or restart stops the cluster.
    """
    for login in in_use:
        if (login.name, login.mechanism) != (change.name, change.mechanism) or not login.works(image):
            continue
        record = _record(change)
        if not isinstance(record, UserScramCredentialRecord) or not login.matches(_credential_in(record)):
            text = (
                f"the cluster's nodes log in to each other as {login.name}, and can no longer reconnect. Restart each "
                "node with a valid login now, the active controller last. Until then, an election stops the cluster"
            )
            return Refusal(ErrorCode.NONE, text)
    return None


def _record(change: ScramDeletion | ScramUpsertion) -> MetadataRecord:
    if isinstance(change, ScramDeletion):
        return RemoveUserScramCredentialRecord(name=change.name, mechanism=change.mechanism)
    stored = credential(ScramMechanism(change.mechanism), change.salted_password, change.salt, change.iterations)
    return UserScramCredentialRecord(
        name=change.name,
        mechanism=change.mechanism,
        salt=stored.salt,
        stored_key=stored.stored_key,
        server_key=stored.server_key,
        iterations=stored.iterations,
    )
