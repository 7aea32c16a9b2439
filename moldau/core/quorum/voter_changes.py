"""Dynamic quorum membership (KIP-853): AddRaftVoter, RemoveRaftVoter, UpdateRaftVoter and kraft.version upgrades.

The leader makes one change at a time. It waits until the previous change is committed, and until it has committed a
record in its own epoch. So the majorities before and after a change always overlap. A new voter set takes effect when
it is appended.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from moldau.core.protocol.messages.update_raft_voter import UpdateRaftVoterRequest, UpdateRaftVoterResponse
from moldau.core.protocol.stored.raft import KRaftVersionRecord
from moldau.core.quorum import raft_messages
from moldau.core.quorum.entries import ControlType
from moldau.core.quorum.raft import NEVER_MS, RaftRole
from moldau.core.quorum.replica import QuorumReplica
from moldau.core.quorum.voters import DYNAMIC_VOTERS, ReplicaKey, Voter, VoterSet, to_record

FEATURE = "kraft.version"
NO_DIRECTORY_ID = bytes(16)

# A replica can become a voter only if it has fetched within this time. It must also have caught up at least once.
CAUGHT_UP_MS = 3_600_000


class _PendingVoterChange(NamedTuple):
    """A change of the voter set in progress.

    `end` is the end offset of its record, or -1 until the record is appended.
    """

    answer: Pending[Any]
    response: type[Any]
    deadline_ms: int
    end: int = -1


class VoterChangeHandler:
    def __init__(self, quorum: QuorumReplica) -> None:
        self._quorum = quorum
        self._change: _PendingVoterChange | None = None
        # Static voters report their directory ids and endpoints with UpdateRaftVoter. The reports are kept here,
        # because static voters are not stored in the log.
        self._updates: VoterSet | None = None
        self.kinds: dict[type[Any], Callable[[Any, str], Any]] = {
            AddRaftVoterRequest: self._add,
            RemoveRaftVoterRequest: self._remove,
            UpdateRaftVoterRequest: self._update,
        }

    # --- AddRaftVoter ------------------------------------------------------------------------------------------------

    def _add(self, request: AddRaftVoterRequest, _listener: str) -> Any:
        """Validate an AddRaftVoter request, then ask the new voter which versions it supports."""
        response = AddRaftVoterResponse
        quorum = self._quorum
        key = ReplicaKey(request.voter_id, request.voter_directory_id)
        endpoints = raft_messages.endpoints_of(request.listeners)
        refusal = self._refusal(request.cluster_id)
        if refusal is None and (key.id < 0 or key.directory_id == NO_DIRECTORY_ID):
            refusal = Refusal(ErrorCode.INVALID_REQUEST, "Add voter request didn't include a valid voter")
        if refusal is None and all(endpoint.name != quorum.nodes.listener for endpoint in endpoints):
            text = f"Add voter request didn't include the endpoint for the default listener {quorum.nodes.listener}"
            refusal = Refusal(ErrorCode.INVALID_REQUEST, text)
        if refusal is None and key.id in quorum.voters.ids:
            text = f"The voter id for {key} is already part of the set of voters {quorum.voters}."
            refusal = Refusal(ErrorCode.DUPLICATE_VOTER, text)
        address = quorum.address_of(endpoints)
        if refusal is not None or address is None or quorum.host.links is None:
            return _answer(response, refusal or Refusal(ErrorCode.REQUEST_TIMED_OUT))
        change = self._begin(response)
        voter = Voter(key, endpoints)
        then = partial(self._on_api_versions, change, voter, request.ack_when_committed)
        timeout_ms = quorum.config.request_timeout_ms
        quorum.host.links.send(address, ApiVersionsRequest("moldau", "1"), then, timeout_ms, "votes")
        return change.answer

    def _on_api_versions(self, change: _PendingVoterChange, voter: Voter, acknowledged_late: bool, answer: Any) -> None:
        """Add the new voter if its ApiVersions response shows support for our kraft.version and it has caught up.

        `acknowledged_late` delays the response to AddRaftVoter until the change is committed.
        """
        if self._change is not change:
            return
        quorum = self._quorum
        if isinstance(answer, RequestFailure) or answer.error_code:
            why = answer.value if isinstance(answer, RequestFailure) else ErrorCode(answer.error_code).name
            text = f"Aborted add voter operation since API_VERSIONS returned an error {why}"
            self._end(Refusal(ErrorCode.REQUEST_TIMED_OUT, text))
            return
        known = next((feature for feature in answer.supported_features if feature.name == FEATURE), None)
        progress = quorum.raft.progress
        replica = progress.replica(voter.key) if progress is not None else None
        now_ms = quorum.host.clock.monotonic_ms()
        if known is None or not known.min_version <= quorum.voters.kraft_version <= known.max_version:
            text = f"Aborted add voter operation for {voter.key.id} since it doesn't support the finalized {FEATURE}"
            self._end(Refusal(ErrorCode.INVALID_REQUEST, text))
        elif replica is None or replica.caught_up_ms < 0 or now_ms - replica.fetched_ms >= CAUGHT_UP_MS:
            text = f"Aborted add voter operation for {voter.key.id} since it is lagging behind"
            self._end(Refusal(ErrorCode.REQUEST_TIMED_OUT, text))
        else:
            voter = voter._replace(kraft_versions=(known.min_version, known.max_version))
            self._write(change, quorum.voters.with_voter(voter))
            if not acknowledged_late:
                change.answer.complete(AddRaftVoterResponse(error_message=None))

    # --- RemoveRaftVoter ---------------------------------------------------------------------------------------------

    def _remove(self, request: RemoveRaftVoterRequest, _listener: str) -> Any:
        """Handle a RemoveRaftVoter request. Return an error response, or a `Pending` that completes at the commit."""
        voters = self._quorum.voters
        key = ReplicaKey(request.voter_id, request.voter_directory_id)
        refusal = self._refusal(request.cluster_id)
        if refusal is None and (key.id < 0 or (key.directory_id == NO_DIRECTORY_ID and not voters.includes(key))):
            refusal = Refusal(ErrorCode.INVALID_REQUEST, "Remove voter request didn't include a valid voter")
        remaining = voters.without(key)
        if refusal is None and (remaining == voters or not remaining.voters):
            text = f"Cannot remove voter {key} from the set of voters {voters}"
            refusal = Refusal(ErrorCode.VOTER_NOT_FOUND, text)
        if refusal is not None:
            return _answer(RemoveRaftVoterResponse, refusal)
        change = self._begin(RemoveRaftVoterResponse)
        self._write(change, remaining)
        return change.answer

    # --- UpdateRaftVoter ---------------------------------------------------------------------------------------------

    def _update(self, request: UpdateRaftVoterRequest, listener: str) -> UpdateRaftVoterResponse:
        """Handle an UpdateRaftVoter request, in which a voter reports its endpoints and supported versions."""
        quorum = self._quorum
        code = quorum.leader_error(request.current_leader_epoch)
        if self._is_foreign(request.cluster_id):
            code = ErrorCode.INCONSISTENT_CLUSTER_ID
        feature = request.kraft_version_feature
        versions = feature.min_supported_version, feature.max_supported_version
        key = ReplicaKey(request.voter_id, request.voter_directory_id)
        voter = Voter(key, raft_messages.endpoints_of(request.listeners), versions)
        if code == ErrorCode.NONE:
            code = self._take_update(voter)
        if code == ErrorCode.NONE:
            quorum.raft.on_replica_contact(key, quorum.host.clock.monotonic_ms())
            quorum.process_ready()
        return raft_messages.update_voter_response(code, quorum.leadership.as_reported_to(key.id), listener)

    def _take_update(self, voter: Voter) -> ErrorCode:
        """Record the endpoints and versions that a voter has reported, and return the error code or NONE."""
        quorum = self._quorum
        voters = quorum.voters
        if self._is_busy():
            return ErrorCode.REQUEST_TIMED_OUT
        if not voters.includes(voter.key):
            return ErrorCode.VOTER_NOT_FOUND
        if all(endpoint.name != quorum.nodes.listener for endpoint in voter.endpoints):
            return ErrorCode.LISTENER_NOT_FOUND
        if not voter.kraft_versions[0] <= voters.kraft_version <= voter.kraft_versions[1]:
            return ErrorCode.UNSUPPORTED_VERSION
        if voters.kraft_version < DYNAMIC_VOTERS:
            self._updates = self._known_voters().with_voter(voter)
        elif voters.find(voter.key.id) != voter:
            outcome = quorum.append_control([(ControlType.KRAFT_VOTERS, to_record(voters.with_voter(voter)))])
            if isinstance(outcome, Refusal):
                return ErrorCode.REQUEST_TIMED_OUT
        return ErrorCode.NONE

    def _known_voters(self) -> VoterSet:
        """Return the static voters, with their reported directory ids and endpoints."""
        quorum = self._quorum
        return self._updates or quorum.voters.with_voter(Voter(quorum.me, quorum.nodes.endpoints))

    def _is_fetching(self, key: ReplicaKey) -> bool:
        quorum = self._quorum
        fetched_ms = -1 if quorum.raft.progress is None else quorum.raft.progress.voter(key).fetched_ms
        return fetched_ms >= 0 and quorum.host.clock.monotonic_ms() - fetched_ms < quorum.config.fetch_timeout_ms

    def upgrade(self, level: int, *, validate_only: bool = False) -> Refusal | None:
        """Raise kraft.version to `level`, or return a Refusal. From level 1 on, the log records the voters.

        A voter that is down does not prevent the upgrade, because removing a lost voter needs level 1. Such a voter is
        recorded without a directory id. It then matches any directory, as a static voter does, so the majorities stay
        the same. If it comes back, its UpdateRaftVoter request supplies the id.
        """
        quorum = self._quorum
        current = quorum.voters.kraft_version
        if level == current:
            return None
        if quorum.raft.role is not RaftRole.LEADER:
            return Refusal(ErrorCode.NOT_CONTROLLER)
        if level < current:
            text = (
                f"Invalid upgrade of {FEATURE} from version {current} to {level} because the new version is a downgrade"
            )
            return Refusal(ErrorCode.INVALID_UPDATE_VERSION, text)
        known = self._known_voters()
        unheard = [
            str(key.id)
            for key, _, versions in known.voters
            if (key.directory_id == NO_DIRECTORY_ID and self._is_fetching(key)) or versions[1] < level
        ]
        if unheard:
            text = f"Invalid upgrade of {FEATURE} to {level} because not all of the voters support it: "
            text += f"{', '.join(unheard)}. After a start or an election, try again in a few seconds"
            return Refusal(ErrorCode.INVALID_UPDATE_VERSION, text)
        if self._is_busy():
            return Refusal(ErrorCode.REQUEST_TIMED_OUT, "another change of the voters is in progress")
        if validate_only:
            return None
        version_record = (ControlType.KRAFT_VERSION, KRaftVersionRecord(kraft_version=level))
        outcome = quorum.append_control([version_record, (ControlType.KRAFT_VOTERS, to_record(known))])
        return outcome if isinstance(outcome, Refusal) else None

    # --- one change at a time ----------------------------------------------------------------------------------------

    def _is_foreign(self, cluster_id: str | None) -> bool:
        own_id = self._quorum.nodes.cluster_id
        return bool(own_id) and cluster_id not in (None, own_id)

    def _refusal(self, cluster_id: str | None) -> Refusal | None:
        """Return the reason why no voter can be added or removed now, or None."""
        quorum = self._quorum
        if self._is_foreign(cluster_id):
            text = f'The given id "{cluster_id}" doesn\'t match the cluster id "{quorum.nodes.cluster_id}"'
            return Refusal(ErrorCode.INCONSISTENT_CLUSTER_ID, text)
        if quorum.raft.role is not RaftRole.LEADER:
            return Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "")
        if quorum.voters.kraft_version < DYNAMIC_VOTERS:
            level = quorum.voters.kraft_version
            text = f"Cluster doesn't support changing voters because the {FEATURE} feature is {level}"
            return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
        if self._is_busy():
            text = "Request timed out waiting for leader to handle previous voter change request"
            return Refusal(ErrorCode.REQUEST_TIMED_OUT, text)
        return None

    def _is_busy(self) -> bool:
        """Return whether a voter change may be in progress, including an uncommitted change of an earlier leader."""
        quorum = self._quorum
        progress = quorum.raft.progress
        committed = progress.high_watermark if progress is not None else None
        return self._change is not None or committed is None or quorum.history.offset >= committed

    def _begin(self, response: type[Any]) -> _PendingVoterChange:
        """Register a new pending voter change with its deadline, and return it."""
        quorum = self._quorum
        deadline_ms = quorum.host.clock.monotonic_ms() + quorum.config.request_timeout_ms
        self._change = _PendingVoterChange(Pending(), response, deadline_ms)
        return self._change

    def _write(self, change: _PendingVoterChange, voters: VoterSet) -> None:
        """Append the new voter set for the pending change, or fail the change if the log rejects it."""
        outcome = self._quorum.append_control([(ControlType.KRAFT_VOTERS, to_record(voters))])
        if isinstance(outcome, Refusal):
            self._end(outcome)
        else:
            self._change = change._replace(end=outcome)

    def _end(self, refusal: Refusal | None) -> None:
        """End the pending voter change, and respond with `refusal` or, if that is None, with success."""
        change = self._change
        self._change = None
        if change is not None:
            change.answer.complete(_answer(change.response, refusal))

    def committed(self) -> None:
        """Complete a voter change that is now committed. Resign if this leader's own removal is committed."""
        quorum = self._quorum
        if self._change is not None and 0 <= self._change.end <= quorum.high_watermark:
            self._end(None)
        if not quorum.raft.votes and quorum.history.offset < quorum.high_watermark:
            quorum.resign()

    def failed(self, end_offset: int) -> None:
        """Fail the pending voter change if its record was lost in a failed write, which began at `end_offset`.

        The lost offsets will be reused, so a later commit must not complete the change.
        """
        if self._change is not None and self._change.end > end_offset:
            self._end(Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "the metadata log could not be written"))

    def role_changed(self) -> None:
        """Fail the pending change; whether it takes effect depends on the next leader."""
        self._updates = None
        self._end(Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER))

    @property
    def changing(self) -> bool:
        return self._change is not None

    @property
    def deadline_ms(self) -> int:
        """The time at which the pending change times out. Its record may still be committed later."""
        return self._change.deadline_ms if self._change is not None else NEVER_MS

    def tick(self, now_ms: int) -> None:
        if now_ms >= self.deadline_ms:
            self._end(Refusal(ErrorCode.REQUEST_TIMED_OUT))


def _answer(response: type[Any], refusal: Refusal | None) -> Any:
    code, text = code_and_message(refusal)
    return response(error_code=code, error_message=text)
