"""The active controller as the administrators' requests meet it: each is decided over the newest image by an area of
its own, and answered when that is committed (`writer.py`)."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, TypeVar

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import Option
from moldau.core.base.pending import Pending
from moldau.core.metadata import (
    acls,
    brokers,
    creation,
    directories,
    elections,
    eligible,
    features,
    growth,
    leadership,
    producer_ids,
    quotas,
    reassigning,
    remote,
    scram,
    topics,
)
from moldau.core.metadata.altering import Alteration, Outcome, decide_alterations
from moldau.core.metadata.brokers import Registration
from moldau.core.metadata.configs import not_acted_on
from moldau.core.metadata.controller_config import ControllerConfig
from moldau.core.metadata.creation import Answers, Created, Defaults, NewTopic, RandomBytes
from moldau.core.metadata.decision import Admit, Decision, Record, unlimited
from moldau.core.metadata.elections import Election, ElectionResults, Wanted
from moldau.core.metadata.growth import Growth, Outcomes
from moldau.core.metadata.image import ClusterImage
from moldau.core.metadata.membership import Membership
from moldau.core.metadata.partition_change import TopicSettings, default_settings
from moldau.core.metadata.placement import able_to_take
from moldau.core.metadata.sessions import BrokerEpoch
from moldau.core.metadata.topics import Deletion, DoomedTopic
from moldau.core.metadata.writer import WAIT_MS, MetadataWriter
from moldau.core.net.links import ControllerChannel
from moldau.core.quorum.driver import QuorumDriver
from moldau.security.acl import AclBinding, AclFilter

log = logging.getLogger("moldau.metadata")

A = TypeVar("A")


class ControllerSettings(NamedTuple):
    """What a controller is told. `bootstrap`: what a cluster without any metadata begins with.

    `group_limits`: brokers' settings that bound what may be set on a group, by key; Kafka's defaults hold for others.
    `topics`: the settings in force of a topic. `side_by_side`: the brokers of a rack are on one machine.
    """

    cluster_id: str
    defaults: Defaults
    internal_topics: Mapping[str, NewTopic]
    bootstrap: Sequence[Record] = ()
    group_limits: Mapping[str, int] = {}
    config: ControllerConfig = ControllerConfig()
    topics: TopicSettings = default_settings
    side_by_side: bool = False


class Controller:
    """What clients and this node's own broker ask of the metadata. Not for several threads."""

    def __init__(
        self,
        quorum: QuorumDriver,
        settings: ControllerSettings,
        clock: Clock,
        random: RandomBytes,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._random = random
        self._denied = False  # the active controller has refused this node a topic
        minimum = settings.topics(ClusterImage(), "").min_insync_replicas
        self.writer = MetadataWriter(
            quorum, settings.cluster_id, eligible.with_minimum(settings.bootstrap, minimum), clock
        )
        self.on_image = self.writer.on_image
        self.membership = Membership(self.writer, settings.config, settings.topics, clock)
        self.broker_id = -1
        self.broker_epoch = -1
        self.channel: ControllerChannel | None = None  # to the active controller, where another node may be it

    @property
    def quorum(self) -> QuorumDriver:
        """The log underneath, to be looked at: epochs and offsets."""
        return self.writer.quorum

    @property
    def image(self) -> ClusterImage:
        """The cluster as it is committed."""
        return self.writer.image

    @property
    def latest(self) -> ClusterImage:
        """The same with what was decided here and is not committed yet."""
        return self.writer.latest

    @property
    def _elsewhere(self) -> ControllerChannel | None:
        """The way to the active controller, unless it is this one, or there is no other."""
        return None if self.writer.active else self.channel

    # --- start ---------------------------------------------------------------------------------------------------

    def load(self) -> None:
        """Take in what is stored: `quorum.voters` says then whether this node is alone. Raises StorageError."""
        self.writer.load()

    def take_part(self) -> None:
        """Take part in a quorum of several nodes; this node's broker registers by a request. Raises StorageError."""
        self.writer.take_part()

    def start(self, registration: Registration) -> Pending[Refusal | bool]:
        """Lead alone, register this broker and take over what it led. True when all of that is committed.

        Raises StorageError for metadata that cannot be carried on.
        """
        self.writer.take_part()
        decision = brokers.decide_registration(registration, self.quorum.end_offset)
        self.broker_id, self.broker_epoch = registration.broker_id, decision.answer
        refused = self.writer.append(decision.records)
        if refused is not None:
            return _done(refused)
        return self.writer.accept_all(brokers.decide_claims(self.latest, registration.broker_id, self._settings.topics))

    # --- what it is asked ------------------------------------------------------------------------------------------

    def create_topics(
        self,
        wanted: Sequence[NewTopic],
        *,
        validate_only: bool = False,
        timeout_ms: int = WAIT_MS,
        admit: Admit = unlimited,
    ) -> Pending[Answers | Refusal]:
        """Create topics; each name gets what was made, or a refusal of its own."""
        if timeout_ms <= 0:
            return _done(Refusal(ErrorCode.REQUEST_TIMED_OUT))
        decision = creation.decide_creation(self.latest, wanted, self._settings.defaults, self._random, admit)
        if validate_only:
            decision = Decision([], decision.answer)
        return self.writer.submit(decision, timeout_ms, _say_what_is_not_acted_on)

    def create_partitions(
        self,
        growths: Sequence[Growth],
        *,
        validate_only: bool = False,
        timeout_ms: int = WAIT_MS,
        admit: Admit = unlimited,
    ) -> Pending[Outcomes | Refusal]:
        """Give topics more partitions; each name is told whether it has them, or why not."""
        if timeout_ms <= 0:
            return _done(Refusal(ErrorCode.REQUEST_TIMED_OUT))
        decision = growth.decide_growth(self.latest, growths, self._random, admit)
        if validate_only:
            decision = Decision([], decision.answer)
        return self.writer.submit(decision, timeout_ms)

    def elect_leaders(
        self, wanted: Wanted, kind: Election, *, timeout_ms: int = WAIT_MS
    ) -> Pending[ElectionResults | Refusal]:
        """Have partitions led by their preferred replicas, or by whoever is left."""
        if timeout_ms <= 0:
            return _done(Refusal(ErrorCode.REQUEST_TIMED_OUT))
        return self.writer.submit(
            elections.decide_elections(self.latest, wanted, kind, self._settings.topics), timeout_ms
        )

    def delete_topics(
        self, doomed: Sequence[DoomedTopic], *, timeout_ms: int = WAIT_MS, admit: Admit = unlimited
    ) -> Pending[list[Deletion] | Refusal]:
        """Delete topics by name or id."""
        if timeout_ms <= 0:
            return _done(Refusal(ErrorCode.REQUEST_TIMED_OUT))
        decision = topics.decide_deletion(self.latest, doomed, admit)
        if not decision.records and not self.writer.active:  # what is not there needs nobody to delete it
            return _done(decision.answer)
        return self.writer.submit(decision, timeout_ms)

    def ensure_topic(self, name: str) -> Pending[Refusal | bool]:
        """Make a topic with the broker's defaults, or an internal one as it must be, unless it exists.

        True when it exists and is committed; a refusal when it cannot be made.
        """
        answer: Pending[Refusal | bool] = Pending()

        def created(outcome: Answers | Refusal) -> None:
            made = outcome if isinstance(outcome, Refusal) else outcome[name]
            exists = isinstance(made, Created) or made.code == ErrorCode.TOPIC_ALREADY_EXISTS
            answer.complete(True if exists else made)  # type: ignore[arg-type]

        self.ensure_topics([name]).then(created)
        return answer

    def ensure_topics(self, names: Sequence[str], admit: Admit = unlimited) -> Pending[Answers | Refusal]:
        """Like `ensure_topic`, for several names in one decision: each gets what was made, or why not."""
        wanted = self.automatic(names)
        elsewhere = self._elsewhere
        if elsewhere is None:
            return self.create_topics(wanted, admit=admit)
        answer: Pending[Answers | Refusal] = Pending()

        def heard(outcome: Answers | Refusal) -> None:
            self._say_if_denied(outcome)
            answer.complete(outcome)

        remote.create_topics(elsewhere, wanted).then(heard)
        return answer

    def _say_if_denied(self, outcome: Answers | Refusal) -> None:
        """Once. Clients only learn that no coordinator is available, and ask again without end."""
        for name, made in () if isinstance(outcome, Refusal) else outcome.items():
            if isinstance(made, Refusal) and made.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED and not self._denied:
                self._denied = True
                log.warning(
                    "the active controller does not let this node create the topic %s: give the user of the nodes "
                    "Create on the cluster, or name it in super.users",
                    name,
                )

    def allocate_producer_ids(self) -> Pending[range | Refusal]:
        """The next block of producer ids for this broker."""
        elsewhere = self._elsewhere
        if elsewhere is not None:
            return remote.allocate_producer_ids(elsewhere, BrokerEpoch(self.broker_id, self.broker_epoch))
        return self.writer.submit(producer_ids.decide_block(self.latest, self.broker_id, self.broker_epoch), WAIT_MS)

    def assign_directories(self, wanted: Mapping[tuple[bytes, int], bytes]) -> Pending[Refusal | bool]:
        """Record which directory this broker keeps replicas in, by (topic id, partition). True when committed."""
        elsewhere = self._elsewhere
        if elsewhere is not None:
            return remote.assign_directories(elsewhere, BrokerEpoch(self.broker_id, self.broker_epoch), wanted)
        return self.writer.accept_all(directories.decide_assignment(self.latest, self.broker_id, wanted))

    def keep_directories(self, online: Sequence[bytes]) -> Pending[Refusal | bool]:
        """This broker has only these directories left. What it led in others is led by who has it in sync, if anybody
        does. True when committed."""
        image, broker_id = self.latest, self.broker_id
        if len(image.live_brokers()) > 1 and broker_id in image.brokers:
            gone = set(image.brokers[broker_id].directories) - set(online)
            given_up = leadership.give_up(image, broker_id, self._settings.topics, directories=gone)
            refused = self.writer.append_all(leadership.in_chunks(given_up))
            if refused is not None:
                return _done(refused)
        return self.writer.accept_all(directories.decide_online(self.latest, broker_id, online))

    def alter_configs(
        self, alterations: Sequence[Alteration], brokers: Mapping[str, Option], *, validate_only: bool = False
    ) -> Pending[list[Outcome] | Refusal]:
        """Alter settings; one outcome for each resource. `brokers`: the options of brokers, by key."""
        decision = decide_alterations(self.latest, alterations, brokers, self._settings.group_limits)
        if validate_only:
            decision = Decision([], decision.answer)
        return self.writer.submit(decision, WAIT_MS)

    def create_acls(self, wanted: Sequence[AclBinding]) -> Pending[list[acls.Outcome] | Refusal]:
        """Create access control entries; one outcome each."""
        return self.writer.submit(acls.decide_creation(self.latest, wanted, self._random), WAIT_MS)

    def delete_acls(self, filters: Sequence[AclFilter]) -> Pending[list[acls.Deleted] | Refusal]:
        """Delete access control entries; each filter gets those it meant."""
        return self.writer.submit(acls.decide_deletion(self.latest, filters), WAIT_MS)

    def alter_scram_credentials(
        self, deletions: Sequence[scram.Deletion], upsertions: Sequence[scram.Upsertion]
    ) -> Pending[scram.Outcomes | Refusal]:
        """Set and remove SCRAM credentials; one outcome for each user."""
        return self.writer.submit(scram.decide_alteration(self.latest, deletions, upsertions), WAIT_MS)

    def decide(self, decide: Callable[[ClusterImage, int], Decision[A]]) -> Pending[A | Refusal]:
        """What `decide` comes to over the newest image and the wall clock: for areas that come with their own rules."""
        return self.writer.submit(decide(self.latest, self._clock.wall_ms()), WAIT_MS)

    def alter_quotas(
        self, alterations: Sequence[quotas.QuotaAlteration], *, validate_only: bool = False
    ) -> Pending[list[Refusal | None] | Refusal]:
        """Set and remove quotas of clients; one outcome for each entity."""
        decision = quotas.decide_quotas(self.latest, alterations)
        if validate_only:
            decision = Decision([], decision.answer)
        return self.writer.submit(decision, WAIT_MS)

    def reassign(
        self, wanted: Sequence[reassigning.Reassignment], *, factor_may_change: bool, timeout_ms: int = WAIT_MS
    ) -> Pending[list[Refusal | None] | Refusal]:
        """Give partitions to other brokers; one outcome each."""
        if timeout_ms <= 0:
            return _done(Refusal(ErrorCode.REQUEST_TIMED_OUT))
        decision = reassigning.decide_reassignments(
            self.latest, wanted, self._settings.topics, factor_may_change=factor_may_change
        )
        return self.writer.submit(decision, timeout_ms)

    def unregister_broker(self, broker_id: int) -> Pending[Refusal | bool]:
        """Forget a broker that will not come back. True when that is committed."""
        return self.writer.accept(
            reassigning.decide_unregistration(self.latest, broker_id, self.broker_id, self._settings.topics)
        )

    def update_features(
        self, updates: Sequence[features.FeatureUpdate], *, validate_only: bool = False
    ) -> Pending[Refusal | bool]:
        """Give features other levels. True when all of them have theirs."""
        decision = features.decide_update(self.latest, updates, self.broker_id)
        refused = decision.answer
        level = next((each.level for each in reversed(updates) if each.name == features.KRAFT_VERSION), None)
        if refused is None and level is not None:  # no record of the metadata: it is about the quorum's own
            refused = self.quorum.membership.upgrade(level, validate_only=validate_only)
        if validate_only or refused is not None:
            return self.writer.accept(Decision([], refused))
        records = decision.records
        if level is not None and not records:
            return self.writer.agreed()
        if any(record.name == features.ELIGIBLE_REPLICAS_VERSION and record.feature_level for record in records):
            minimum = self._settings.topics(self.latest, "").min_insync_replicas
            records = [*eligible.before_first(self.latest, minimum), *records]
        return self.writer.accept(Decision(records, None))

    def cordon_directories(self, cordoned: Sequence[bytes]) -> Pending[Refusal | bool]:
        """This broker puts nothing new into these directories. True when that is committed."""
        return self.writer.accept_all(directories.decide_cordon(self.latest, self.broker_id, cordoned))

    def tick(self) -> None:
        """Time passes. To be called now and then."""
        self.writer.tick()
        self.membership.tick()

    def automatic(self, names: Sequence[str]) -> list[NewTopic]:
        """Topics as `ensure_topics` makes them."""
        return [self._automatic(name) for name in names]

    def _automatic(self, name: str) -> NewTopic:
        """An internal topic's replication factor is capped at the brokers there are, also those that are down now.

        Of several on one machine one counts: their copies would be lost together.
        """
        internal = self._settings.internal_topics.get(name)
        if internal is None:
            return NewTopic(name)
        able = able_to_take(self.latest.brokers.values())
        places = {broker.rack or broker.id for broker in able} if self._settings.side_by_side else able
        return internal._replace(replication_factor=max(1, min(internal.replication_factor, len(places))))


def _done(answer: A) -> Pending[A]:
    pending: Pending[A] = Pending()
    pending.complete(answer)
    return pending


def _say_what_is_not_acted_on(answers: Answers) -> None:
    for name, made in answers.items():
        if isinstance(made, Refusal) or name.startswith("__"):  # internal topics have what Kafka gives them
            continue
        idle = not_acted_on(made.configs)
        if idle:
            log.warning("topic %s: accepted but not acted on in this release: %s", name, ", ".join(idle))
