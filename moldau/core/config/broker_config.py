"""General broker settings and listener parsing. Names are Kafka's; Moldau's own begin with `moldau.`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base import defaults
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import CLUSTER_WIDE, INT_MAX, KIB, LONG_MAX, MIB, PER_BROKER, int32_option, option

BROKER = "broker"
CONTROLLER = "controller"
PLAINTEXT = "PLAINTEXT"
STANDARD_AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
DEFAULT_LISTENER = "PLAINTEXT://127.0.0.1:9092"
WILDCARDS = ("", "0.0.0.0", "::")  # hosts that mean "listen on every address"
SSL = "SSL"
SASL_PLAINTEXT = "SASL_PLAINTEXT"
SASL_SSL = "SASL_SSL"
_PROTOCOLS = (PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL)  # indexed by Kafka's protocol id
_DEFAULT_PROTOCOL_MAP = tuple(f"{name}:{name}" for name in _PROTOCOLS)


class ListenerAddress(NamedTuple):
    """One listener: its name, and a host and port. An empty host means every address."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.name}://{host}:{self.port}"


def parse_super_users(text: str) -> frozenset[str]:
    return frozenset(user.strip() for user in text.split(";") if user.strip())


def super_users_warning(text: str) -> str | None:
    """Return a warning if a `super.users` entry is valid but would probably match nobody."""
    for user in sorted(parse_super_users(text)):
        if user[0] in "\"'":
            return f"the quotes are part of the name {user}: remove them"
        if ",User:" in user.replace(" ", ""):
            return f"{user} is read as one user: separate users with semicolons"
        if ":" in user and not user.startswith(("User:", "Group:")):
            return f"{user} matches no client: principals have the type User, as in User:{user.partition(':')[2]}"
    return None


def _factor_problem(factor: int) -> str | None:
    return None if factor >= 1 or factor == -1 else "Value must be at least 1, or -1 to follow the cluster's size"


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig:
    """The general settings of a node: its identity, listeners, directories and limits."""

    defaults_name: str = option(
        defaults.SETTING, "", check=defaults.set_problem, nullable=True, doc=defaults.SETTING_DOC
    )
    node_id: int = int32_option("node.id", 1, at_least=0, doc="The id of this node in its cluster.")
    process_roles: tuple[str, ...] = option(
        "process.roles",
        (BROKER, CONTROLLER),
        choices=(BROKER, CONTROLLER),
        doc="The roles of this node: broker, controller, or both.",
    )
    broker_rack: str = option(
        "broker.rack",
        "",
        nullable=True,
        doc="The rack of this broker, which clients can see. A partition's replicas are spread over racks.",
    )
    cluster_id: str = option(
        "moldau.cluster.id", "", doc="The cluster id of a new data directory. If empty, a random one is generated."
    )
    auto_format: bool = option(
        "moldau.auto.format.enable",
        True,
        doc="Whether a node formats an empty data directory when it starts. If not, `moldau storage format` does it.",
    )
    format_marker_dir: str = option(
        "moldau.auto.format.marker.dir",
        "",
        doc="A directory outside the data disk, where a node creates the file node-ID at its first start. While that "
        "file exists, an empty data directory indicates a lost or unmounted disk, and is not formatted.",
    )
    listeners: tuple[str, ...] = option(
        "listeners", (DEFAULT_LISTENER,), doc="The addresses to listen on, as NAME://HOST:PORT."
    )
    shared_listeners: tuple[str, ...] = option(
        "moldau.shared.listeners",
        (),
        doc="Additional listener addresses, as NAME://HOST:PORT, that several brokers on this machine share. "
        "moldau serve --brokers sets them.",
    )
    advertised_listeners: tuple[str, ...] = option(
        "advertised.listeners",
        (),
        nullable=True,
        doc="The addresses that clients connect to, as NAME://HOST:PORT. If empty, the broker advertises the "
        "address that the client connected to.",
    )
    controller_listener_names: tuple[str, ...] = option(
        "controller.listener.names",
        (),
        nullable=True,
        doc="The listeners of the controllers. Brokers connect to the first one.",
    )
    listener_security_protocol_map: tuple[str, ...] = option(
        "listener.security.protocol.map",
        _DEFAULT_PROTOCOL_MAP,
        doc="The security protocol of each listener name, as NAME:PROTOCOL. A listener that is named like a protocol "
        "uses that protocol.",
    )
    inter_broker_listener_name: str = option(
        "inter.broker.listener.name",
        "",
        nullable=True,
        doc="The listener for connections between brokers. If empty, security.inter.broker.protocol selects it.",
    )
    quorum_voters: tuple[str, ...] = option(
        "controller.quorum.voters",
        (),
        doc="The controllers of a static quorum, as ID@HOST:PORT. If empty, they are read from the metadata log.",
    )
    quorum_bootstrap_servers: tuple[str, ...] = option(
        "controller.quorum.bootstrap.servers",
        (),
        doc="Addresses for finding the controllers, as HOST:PORT. A single node does not need them.",
    )
    log_dirs: tuple[str, ...] = option(
        "log.dirs",
        (),
        nullable=True,
        doc="The directories of the partitions' logs. A new partition goes to the one with the fewest partitions.",
    )
    metadata_log_dir: str = option(
        "metadata.log.dir",
        "",
        nullable=True,
        doc="The directory of the metadata log. If empty, the first of log.dirs.",
    )
    cordoned_log_dirs: tuple[str, ...] = option(
        "cordoned.log.dirs",
        (),
        update=PER_BROKER,
        doc="Directories of log.dirs that get no new partitions; * for all.",
    )
    moving_bytes_per_second: int = option(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        LONG_MAX,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="Maximum number of bytes per second for copying partitions to another log directory.",
    )
    log_dir_failure_timeout_ms: int = option(
        "log.dir.failure.timeout.ms",
        30_000,
        at_least=1,
        acted_on=False,
        doc="How long a broker continues if it cannot report a failed directory to the controller.",
    )
    num_partitions: int = int32_option(
        "num.partitions", 1, at_least=1, doc="The default number of partitions of a new topic."
    )
    default_replication_factor: int = int32_option(
        "default.replication.factor",
        1,
        check=_factor_problem,
        doc="The default number of replicas of a new topic. -1 means one for each registered broker, up to three. "
        "The brokers of `--brokers` count as one.",
    )
    new_topic_min_insync_replicas: int = int32_option(
        "moldau.new.topic.min.insync.replicas",
        1,
        at_least=1,
        doc="The min.insync.replicas that is set on a new topic with more replicas than this number. It does not apply "
        "if the topic sets its own minimum, or if the cluster's minimum is above 1.",
    )
    auto_create_topics_enable: bool = option(
        "auto.create.topics.enable", True, doc="Whether a topic is created when a client requests its metadata."
    )
    delete_topic_enable: bool = option("delete.topic.enable", True, doc="Whether clients may delete topics.")
    request_partitions_max: int = int32_option(
        "max.request.partition.size.limit",
        2000,
        at_least=1,
        doc="The maximum number of partitions in one DescribeTopicPartitions response.",
    )
    fetch_session_slots: int = int32_option(
        "max.incremental.fetch.session.cache.slots",
        1000,
        at_least=0,
        doc="The maximum number of fetch sessions. Consumers without a session name all their partitions in each "
        "request.",
    )
    socket_request_max_bytes: int = int32_option(
        "socket.request.max.bytes", 100 * MIB, at_least=1, doc="The largest request, in bytes."
    )
    socket_listen_backlog_size: int = int32_option(
        "socket.listen.backlog.size",
        512,
        at_least=1,
        doc="The maximum number of connections that wait in the kernel to be accepted.",
    )
    max_connections: int = int32_option(
        "max.connections",
        10_000,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="The maximum number of connections, for all listeners together.",
    )
    max_connections_per_ip: int = int32_option(
        "max.connections.per.ip",
        INT_MAX,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="The maximum number of connections from one address.",
    )
    reserved_descriptors: int = int32_option(
        "moldau.connections.reserved.descriptors",
        -1,
        at_least=-1,
        doc="The number of file descriptors reserved for connections, at most half of the process limit. -1: a "
        "sixteenth of that limit, at most 4096.",
    )
    connections_per_second: int = int32_option(
        "max.connection.creation.rate",
        INT_MAX,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="The maximum number of new connections per second. Requests on further connections wait.",
    )
    connections_max_idle_ms: int = option(
        "connections.max.idle.ms", 600_000, at_least=-1, doc="Idle connections are closed after this time; -1: never."
    )
    fetch_max_bytes: int = int32_option(
        "fetch.max.bytes",
        55 * MIB,
        at_least=1024,
        doc="The maximum number of bytes of records in a Fetch response.",
    )
    stream_fetch_max_bytes: int = int32_option(
        "moldau.fetch.streams.max.bytes",
        MIB,
        at_least=1024,
        doc="The maximum number of bytes of records in a response to stream queries. The first batch is always sent.",
    )
    stream_fetch_max_records: int = option(
        "moldau.fetch.streams.max.records",
        1000,
        at_least=1,
        at_most=100_000,
        doc="The maximum number of records that all stream queries of one Fetch look up together.",
    )
    fetch_session_cache_bytes: int = option(
        "moldau.fetch.session.cache.bytes",
        64 * MIB,
        at_least=0,
        doc="The approximate maximum memory for fetch sessions. Above it no new sessions are created.",
    )
    recoder_processes_max: int = option(
        "moldau.recoder.processes.max",
        2,
        at_least=1,
        doc="The maximum number of child processes that check and recompress large batches, for topics that need it "
        "(compression.type, compaction).",
    )
    recoder_bytes_max: int = option(
        "moldau.recoder.bytes.max",
        64 * MIB,
        at_least=MIB,
        doc="The maximum number of bytes of batches that wait to be recompressed. Further batches are rejected with "
        "REQUEST_TIMED_OUT.",
    )
    receive_budget_bytes: int = option(
        "moldau.receive.budget.bytes",
        256 * MIB,
        at_least=MIB,
        doc="The maximum memory for partly received requests of all connections. Above it connections wait.",
    )
    send_budget_bytes: int = option(
        "moldau.send.budget.bytes",
        256 * MIB,
        at_least=MIB,
        doc="The maximum memory for pending and unsent responses. Above it the connection that holds the most is "
        "closed.",
    )
    pipeline_max_answers: int = option(
        "moldau.pipeline.max.answers",
        1000,
        at_least=1,
        doc="The broker stops reading from a connection while more than this many of its responses are queued.",
    )
    pipeline_max_bytes: int = option(
        "moldau.pipeline.max.bytes",
        MIB,
        at_least=KIB,
        doc="The broker stops reading from a connection while more than this many bytes of its responses are queued.",
    )
    frame_stall_timeout_ms: int = option(
        "moldau.frame.stall.timeout.ms",
        30_000,
        at_least=100,
        doc="How long a partly sent request may stall, or a client may take to log in, before the broker closes the "
        "connection.",
    )
    shutdown_timeout_ms: int = option(
        "moldau.shutdown.timeout.ms", 10_000, at_least=0, doc="How long a shutdown waits for requests and syncs."
    )
    status_log_interval_ms: int = option(
        "moldau.log.status.interval.ms",
        60_000,
        at_least=0,
        doc="How often the broker logs its status; 0: never.",
    )
    metrics_listener: str = option(
        "moldau.metrics.listener",
        "",
        doc="HOST:PORT of the HTTP listener with /metrics, /livez and /readyz, which has no authentication. If empty, "
        "it is not opened.",
    )
    console_listener: str = option(
        "moldau.console.listener",
        "",
        doc="HOST:PORT of the web console, which runs as a child process of the broker. If empty, it is not "
        "started. An address that other machines can reach requires a SASL listener.",
    )
    console_config: str = option(
        "moldau.console.config",
        "",
        doc="A properties file with client settings for the console's connections, such as ssl.truststore.location.",
    )
    metrics_principal: str = option(
        "moldau.metrics.principal",
        "User:ANONYMOUS",
        doc="While an authorizer is set, the metrics contain the topics and groups that this principal may describe. "
        "ACLs for specific hosts are ignored.",
    )
    metrics_partitions_max: int = option(
        "moldau.metrics.partitions.max",
        20_000,
        at_least=0,
        doc="The maximum number of partitions, committed offsets and active quotas with metrics of their own.",
    )
    metrics_tenants_max: int = option(
        "moldau.metrics.tenants.max",
        1000,
        at_least=0,
        doc="The maximum number of tenants with metrics of their own.",
    )
    log_format: str = option(
        "moldau.log.format",
        "console",
        choices=("console", "json"),
        doc="The format of the broker's log. json writes one object per line, with time (UTC), level, logger, "
        "message, broker, and error for a traceback.",
    )
    log_level: str = option(
        "moldau.log.level",
        "INFO",
        choices=("TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"),
        doc="The lowest level that the broker logs. The ready line is printed at every level.",
    )
    loop: str = option(
        "moldau.event.loop",
        "auto",
        choices=("auto", "uvloop", "asyncio"),
        doc="The event loop. auto uses uvloop if it is installed.",
    )

    authorizer_class_name: str = option(
        "authorizer.class.name",
        "",
        choices=("", STANDARD_AUTHORIZER),
        doc="Set this to Kafka's StandardAuthorizer class to enable the broker's built-in ACL checks. If empty, "
        "everyone may do everything.",
    )
    super_users: str = option(
        "super.users",
        "",
        nullable=True,
        doubt=super_users_warning,
        doc="Users who may do everything, as Type:name, separated by semicolons.",
    )
    allow_everyone_without_acl: bool = option(
        "allow.everyone.if.no.acl.found",
        False,
        doc="Whether everyone may use a resource that has no ACL.",
    )
    deleted_tenants: tuple[str, ...] = option(
        "moldau.deleted.tenants",
        (),
        update=CLUSTER_WIDE,
        doc="Deleted tenants, whose PLAIN users, tokens and certificates named TENANT/USER are rejected. Deleting a "
        "tenant adds its name to the cluster-wide value.",
    )

    def endpoints(self) -> list[ListenerAddress]:
        """Return the listeners for clients and other brokers. Raise ConfigError if they are invalid."""
        if BROKER not in self.process_roles:
            return []
        listeners = self.client_listeners()
        if not listeners:
            raise ConfigError(
                "Invalid value for configuration listeners: at least one listener is needed that is not in "
                "controller.listener.names"
            )
        for endpoint in listeners:
            self.protocol(endpoint.name)
        return listeners

    def client_listeners(self) -> list[ListenerAddress]:
        """Return the entries of `listeners` that are not controller listeners."""
        listeners = _parse_listeners("listeners", self.listeners)
        return [endpoint for endpoint in listeners if endpoint.name not in self._controller_names]

    def controller_endpoints(self) -> list[ListenerAddress]:
        """Return this node's controller listeners. Raise ConfigError if they are invalid."""
        by_name = {endpoint.name: endpoint for endpoint in _parse_listeners("listeners", self.listeners)}
        names = [name.upper() for name in self.controller_listener_names]
        listeners = [by_name[name] for name in dict.fromkeys(names) if name in by_name]
        for endpoint in listeners:
            self.protocol(endpoint.name)
        return listeners

    def protocol(self, listener: str) -> str:
        """Return a listener's security protocol. Raise ConfigError if none is defined."""
        protocol = self._protocols().get(listener)
        if protocol is None:  # a typo must not result in an unsecured listener
            raise ConfigError(
                f"No security protocol is defined for listener {listener}: "
                f"add {listener}:PROTOCOL to listener.security.protocol.map, with one of {', '.join(_PROTOCOLS)}"
            )
        return protocol

    def shared_endpoints(self) -> list[ListenerAddress]:
        """Return the addresses that the brokers on this machine share. Raise ConfigError if they are invalid."""
        known = {endpoint.name for endpoint in self.endpoints()}
        shared = _parse_listeners("moldau.shared.listeners", self.shared_listeners)
        for endpoint in shared:
            if endpoint.name not in known:
                raise ConfigError(f"moldau.shared.listeners names {endpoint.name}, which is not among listeners")
        return shared

    def advertised_endpoints(self) -> list[ListenerAddress]:
        """Return all entries of `advertised.listeners`, including the controller listeners."""
        return _parse_listeners("advertised.listeners", self.advertised_listeners)

    def advertised(self) -> dict[str, ListenerAddress]:
        """Return the configured advertised addresses by listener name, without controller listeners.

        A listener without an entry advertises the address that the client connected to.
        """
        known = {endpoint.name for endpoint in self.endpoints()}
        advertised: dict[str, ListenerAddress] = {}
        for endpoint in self.advertised_endpoints():
            if endpoint.name in self._controller_names:
                continue
            if endpoint.name not in known:
                raise ConfigError(f"advertised.listeners names {endpoint.name}, which is not among listeners")
            if endpoint.host in WILDCARDS:
                raise ConfigError(
                    f"advertised.listeners cannot be {endpoint}: clients cannot connect to a wildcard address"
                )
            advertised[endpoint.name] = endpoint
        return advertised

    def check(self) -> None:
        """Raise ConfigError for an invalid combination of settings."""
        self.advertised()
        self.shared_endpoints()
        problem = cordon_problem(self.cordoned_log_dirs, self.log_dirs)
        if problem is not None:
            raise ConfigError(problem)
        nameless = [user for user in sorted(parse_super_users(self.super_users)) if ":" not in user]
        if nameless and self.authorizer_class_name:
            raise ConfigError(
                f"Invalid value {self.super_users} for configuration super.users: write users as Type:name, as in "
                f"User:{nameless[0]}"
            )

    @property
    def _controller_names(self) -> frozenset[str]:
        return frozenset(name.upper() for name in self.controller_listener_names)

    def _protocols(self) -> dict[str, str]:
        """Return the security protocol of each listener name, including the defaults."""
        protocols = {name: name for name in _PROTOCOLS}
        names = {*self._controller_names, *(text.partition(":")[0].upper() for text in self.listeners)}
        if self.listener_security_protocol_map == _DEFAULT_PROTOCOL_MAP and names.isdisjoint(_PROTOCOLS[1:]):
            # As in Kafka, controller listeners default to PLAINTEXT if no listener is secured.
            protocols |= dict.fromkeys(self._controller_names, PLAINTEXT)
        for pair in self.listener_security_protocol_map:
            name, colon, protocol = pair.partition(":")
            if not colon or protocol.strip().upper() not in _PROTOCOLS:
                raise ConfigError(
                    f"Invalid value {pair} for configuration listener.security.protocol.map: expected NAME:PROTOCOL "
                    f"with one of {', '.join(_PROTOCOLS)}"
                )
            protocols[name.strip().upper()] = protocol.strip().upper()
        return protocols


def cordon_problem(cordoned: Sequence[str], log_dirs: Sequence[str]) -> str | None:
    """Return Kafka's error message if these directories cannot be cordoned, and None otherwise."""
    if "*" in cordoned:
        text = "When cordoned.log.dirs is set to *, it must not contain other values"
        return None if set(cordoned) == {"*"} else text
    missing = [path for path in cordoned if path not in log_dirs]
    if not missing:
        return None
    text = "All entries in cordoned.log.dirs must be present in log.dirs or log.dir. Missing entries"
    return f"{text} : {', '.join(missing)}"


def security_protocol_id(protocol: str) -> int:
    return _PROTOCOLS.index(protocol)


def metrics_endpoint(config: BrokerConfig) -> ListenerAddress | None:
    """Return the address of the metrics listener, if there is one. Raise ConfigError if it is invalid."""
    text = config.metrics_listener
    return _parse_listener("moldau.metrics.listener", text if "://" in text else f"HTTP://{text}") if text else None


def _parse_listeners(key: str, texts: tuple[str, ...]) -> list[ListenerAddress]:
    listeners: list[ListenerAddress] = []
    for text in texts:
        endpoint = _parse_listener(key, text)
        if any(other.name == endpoint.name for other in listeners):
            raise ConfigError(f"Invalid value {','.join(texts)} for configuration {key}: {endpoint.name} occurs twice")
        listeners.append(endpoint)
    if not listeners and key == "listeners":
        raise ConfigError("Invalid value for configuration listeners: at least one listener is needed")
    return listeners


def _parse_listener(key: str, text: str) -> ListenerAddress:
    name, separator, address = text.partition("://")
    host, colon, port = address.rpartition(":")
    if not separator or not colon or not port.isdigit() or int(port) > 65535 or not name:
        raise ConfigError(f"Invalid value {text} for configuration {key}: expected NAME://HOST:PORT")
    return ListenerAddress(name.upper(), host.strip("[]"), int(port))
