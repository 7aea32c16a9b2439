"""Models the voter set of the metadata quorum, its majorities, and its history in the log."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from moldau.core.base.ids import ZERO_UUID, uuid_text
from moldau.core.protocol.stored.raft import (
    KRaftVersionFeature,
    LeaderChangeVoter,
    VotersRecord,
    VotersRecordEndpoint,
    VotersRecordVoter,
)

# The levels of kraft.version. At level 0, the voters are fixed in the settings. At level 1, they are stored in the log
# with their directory ids.
STATIC_VOTERS = 0
DYNAMIC_VOTERS = 1


class ReplicaKey(NamedTuple):
    """A node id and its metadata directory id, so that a node with a wiped disk is a different voter."""

    id: int
    directory_id: bytes

    def __str__(self) -> str:
        """Format the key as in Kafka's error messages."""
        return f"ReplicaKey(id={self.id}, directoryId={uuid_text(self.directory_id)})"

    def matches(self, other: ReplicaKey) -> bool:
        """Return whether `other` is this replica. If this key has no directory id, it matches any directory."""
        return self.id == other.id and self.directory_id in (ZERO_UUID, other.directory_id)


class VoterEndpoint(NamedTuple):
    """A controller listener of a voter."""

    name: str
    host: str
    port: int


class Voter(NamedTuple):
    """A voter, its endpoints and its supported range of kraft.version."""

    key: ReplicaKey
    endpoints: tuple[VoterEndpoint, ...] = ()
    kraft_versions: tuple[int, int] = (STATIC_VOTERS, DYNAMIC_VOTERS)


class VoterSet(NamedTuple):
    """The voters of the quorum. `kraft_version` tells whether they come from the settings or from the log."""

    voters: tuple[Voter, ...]
    kraft_version: int = DYNAMIC_VOTERS

    @property
    def ids(self) -> tuple[int, ...]:
        return tuple(voter.key.id for voter in self.voters)

    def __str__(self) -> str:
        return f"[{', '.join(str(voter.key) for voter in self.voters)}]"

    @property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    def is_majority(self, granted: Iterable[int]) -> bool:
        return len(set(granted) & set(self.ids)) >= self.majority

    def majority_offset(self, ends: Mapping[int, int]) -> int:
        """Return the highest offset that a majority has reached. A voter that is not in `ends` counts as 0."""
        reached = sorted((ends.get(id, 0) for id in self.ids), reverse=True)
        return reached[self.majority - 1]

    def find(self, id: int) -> Voter | None:
        return next((voter for voter in self.voters if voter.key.id == id), None)

    def includes(self, replica: ReplicaKey) -> bool:
        """Return whether `replica` is a voter. If the voter has a directory id, the replica's must be the same."""
        voter = self.find(replica.id)
        return voter is not None and voter.key.matches(replica)

    def is_alone(self, replica: ReplicaKey) -> bool:
        return len(self.voters) == 1 and self.includes(replica)

    def with_voter(self, voter: Voter) -> VoterSet:
        others = tuple(other for other in self.voters if other.key.id != voter.key.id)
        return self._replace(voters=tuple(sorted((*others, voter))))

    def without(self, replica: ReplicaKey) -> VoterSet:
        return self._replace(voters=tuple(voter for voter in self.voters if voter.key != replica))


class VoterHistory:
    """The voter sets of a log by offset. The latest one is in effect, committed or not."""

    __slots__ = ("_sets",)

    def __init__(self, first: VoterSet, offset: int = -1) -> None:
        """Start the history with the voter set `first`, whose record is at `offset` in the log.

        `offset` is -1 if the set comes from the settings, or was given when the storage was formatted.
        """
        self._sets = [(offset, first)]

    @property
    def latest(self) -> VoterSet:
        return self._sets[-1][1]

    @property
    def offset(self) -> int:
        """The offset of the latest set's record, or -1."""
        return self._sets[-1][0]

    def at(self, end_offset: int) -> VoterSet:
        """Return the voter set in effect at the given log end offset."""
        return next((voters for offset, voters in reversed(self._sets) if offset < end_offset), self._sets[0][1])

    def names(self, replica: ReplicaKey, high_watermark: int) -> bool:
        """Return whether a replica is in the committed voter set or in a later set.

        Any of these may end up in effect.
        """
        later = [voters for offset, voters in self._sets if offset >= high_watermark]
        return any(voters.includes(replica) for voters in (self.at(high_watermark), *later))

    def add(self, offset: int, voters: VoterSet) -> None:
        self._sets.append((offset, voters))

    def truncate_to(self, end_offset: int) -> None:
        while len(self._sets) > 1 and self._sets[-1][0] >= end_offset:
            self._sets.pop()

    def forget_before(self, offset: int) -> None:
        """Drop the sets that were superseded before `offset`."""
        while len(self._sets) > 1 and self._sets[1][0] < offset:
            self._sets.pop(0)


def to_record(voters: VoterSet) -> VotersRecord:
    return VotersRecord(
        version=0,
        voters=[
            VotersRecordVoter(
                voter_id=voter.key.id,
                voter_directory_id=voter.key.directory_id,
                endpoints=[VotersRecordEndpoint(*endpoint) for endpoint in voter.endpoints],
                kraft_version_feature=KRaftVersionFeature(*voter.kraft_versions),
            )
            for voter in voters.voters
        ],
    )


def from_record(record: VotersRecord) -> VoterSet:
    voters = []
    for voter in record.voters:
        endpoints = tuple(VoterEndpoint(endpoint.name, endpoint.host, endpoint.port) for endpoint in voter.endpoints)
        feature = voter.kraft_version_feature
        versions = (feature.min_supported_version, feature.max_supported_version)
        voters.append(Voter(ReplicaKey(voter.voter_id, voter.voter_directory_id), endpoints, versions))
    return VoterSet(tuple(voters))


def leader_change_voters(ids: Iterable[int]) -> list[LeaderChangeVoter]:
    """Convert node ids to the voter list of a LeaderChange record."""
    return [LeaderChangeVoter(voter_id=id) for id in ids]
