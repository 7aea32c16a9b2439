"""Builds this node's replica of the cluster metadata from its settings: log, quorum driver and controller."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.config.cluster_config import (
    BOOTSTRAP,
    advertised_controllers,
    controller_listener,
    parse_address,
    parse_voters,
)
from moldau.core.config.node_config import NodeConfig
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.metadata import formatter
from moldau.core.metadata.configs.config_view import ConfigView
from moldau.core.metadata.controller.quorum_controller import ControllerSettings, QuorumController
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicDefaults
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA, SHARE_STATE
from moldau.core.net.node_client import NodeAddress
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.environment import QuorumEnvironment, QuorumNodes
from moldau.core.quorum.raft_messages import METADATA_TOPIC_ID
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint
from moldau.core.server.environment import NodeEnvironment
from moldau.core.services.mirror.login_cipher import LoginCipher

CHOICE_BYTES = 8  # the number of random bytes used to pick each timeout jitter


def make_controller(
    env: NodeEnvironment,
    view: ConfigView,
    identity: formatter.StorageIdentity,
    home: LogDirectory,
    fail: Callable[[str], None],
) -> QuorumController:
    """Create the controller on the metadata log in `home`, without loading it yet. `fail` stops the node."""
    configs = env.configs
    metadata_log = home.logs.get((CLUSTER_METADATA, 0)) or home.create_log(
        CLUSTER_METADATA, 0, METADATA_TOPIC_ID, configs.quorum.log_config()
    )

    def renew(offset: int) -> PartitionLog:
        return home.renew_log(home.logs[CLUSTER_METADATA, 0], offset)

    host = QuorumEnvironment(
        env.files,
        env.clock,
        worker=env.worker("metadata"),
        defer=env.soon,
        links=env.links,
        after=env.later,
        random=lambda count: int.from_bytes(env.random(CHOICE_BYTES)) % count,
        renew=renew,
        fail=fail,
    )
    quorum = QuorumDriver(
        metadata_log,
        directory=f"{home.path}/{formatter.METADATA_DIRECTORY}",
        host=host,
        me=ReplicaKey(identity.node_id, identity.metadata_directory_id),
        config=configs.quorum,
        nodes=known_nodes(configs, identity.cluster_id),
    )
    config = configs.broker
    settings = ControllerSettings(
        identity.cluster_id,
        defaults=TopicDefaults(
            num_partitions=config.num_partitions,
            replication_factor=config.default_replication_factor,
            ignores_case=home.ignores_case,
            min_insync_replicas=config.new_topic_min_insync_replicas,
        ),
        internal_topics=_internal_topics(configs),
        bootstrap=formatter.read_bootstrap(env.files, home.path),
        group_limits=configs.groups.limits() | configs.share.limits(),
        config=configs.controller,
        topics=view.log_config,
        side_by_side=bool(config.shared_endpoints()),
        tenant_limits=configs.tenant_limits,
        node_settings=view.settings,
        encrypt_login=LoginCipher(env).encrypt,
    )
    return QuorumController(quorum, settings, env.clock, env.random)


def known_nodes(configs: NodeConfig, cluster_id: str) -> QuorumNodes:
    """Return the voters, bootstrap servers and own controller endpoints from the settings."""
    config = configs.broker
    listener = controller_listener(config) or "CONTROLLER"
    return QuorumNodes(
        cluster_id,
        tuple(
            Voter(ReplicaKey(id, bytes(16)), (VoterEndpoint(listener, host, port),))
            for id, host, port in parse_voters(config.quorum_voters)
        ),
        tuple(NodeAddress(*parse_address(BOOTSTRAP, text), listener) for text in config.quorum_bootstrap_servers),
        tuple(VoterEndpoint(*endpoint) for endpoint in advertised_controllers(config)),
        listener,
    )


def _internal_topics(configs: NodeConfig) -> dict[str, NewTopic]:
    """Return the definitions of the coordinators' internal topics, by name."""
    groups = configs.groups
    transactions = configs.transactions
    share = configs.share
    sizes = {
        TRANSACTIONS_TOPIC: (transactions.topic_partitions, transactions.topic_replication_factor),
        SHARE_STATE: (share.topic_partitions, share.topic_replication_factor),
        OFFSETS_TOPIC: (groups.offsets_topic_partitions, groups.offsets_topic_replication_factor),
    }
    settings = {
        TRANSACTIONS_TOPIC: transactions.topic_configs(),
        SHARE_STATE: share.topic_configs(),
        OFFSETS_TOPIC: groups.offsets_topic_configs(),
    }
    return {name: NewTopic(name, *size, configs=tuple(settings[name].items())) for name, size in sizes.items()}
