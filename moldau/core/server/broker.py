"""Builds a broker or controller node from its parts, starts it and stops it.

Startup order: log directories, metadata (which registers the broker and bumps the leader epochs), partitions,
coordinators, and only then the listeners. Shutdown runs in reverse.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import uuid
from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeVar

from moldau.core.base.clock import Clock, SystemClock
from moldau.core.base.errors import ConfigError, ErrorCode, Refusal, StorageError
from moldau.core.base.executors import ThreadExecutor
from moldau.core.base.files import Files, OsFiles
from moldau.core.base.ids import random_uuid
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.tenant_purge import TenantPurge
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.log.cleaner.log_cleaner import LogCleaner
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.log_dirs.replica_moves import AlterLogDirsManager
from moldau.core.log.write_path.inline_sync import InlineSyncPolicy
from moldau.core.metadata import features, formatter
from moldau.core.metadata.brokers.broker_records import LocalRegistration
from moldau.core.metadata.configs.config_view import ConfigView
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.image.metadata_image import EndpointImage, MetadataImage
from moldau.core.metadata.partitions import eligible_leader_replicas
from moldau.core.net.network_client import NetworkClient
from moldau.core.replication.append.time_budget import LoopTimeBudget
from moldau.core.replication.append.validation_queue import ValidationQueues
from moldau.core.replication.fetch_sessions import FetchSessionCache
from moldau.core.replication.partition import Partition
from moldau.core.replication.peer_brokers import PeerBrokers
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.server.audit.auditor import create_auditor
from moldau.core.server.authentication.deleted_users import deleted_principals
from moldau.core.server.authentication.inter_node_login import inter_node_logins
from moldau.core.server.authentication.login_services import LoginServices
from moldau.core.server.authorization.guards import create_authorizer, install_guards
from moldau.core.server.authorization.topic_guards import install_produce_fast_path
from moldau.core.server.cluster.directory_assignments import DirectoryAssignmentReporter
from moldau.core.server.cluster.disk_full_fencing import DiskFullFencing
from moldau.core.server.cluster.membership import ClusterMembership
from moldau.core.server.cluster.metadata_replica import MetadataReplicaDependencies, make_controller
from moldau.core.server.config import kafka_keys
from moldau.core.server.config.broker_config import (
    BROKER,
    CONTROLLER,
    WILDCARDS,
    ListenerAddress,
    metrics_endpoint,
    security_protocol_id,
)
from moldau.core.server.config.cluster_config import default_advertised_host, inter_broker_listener
from moldau.core.server.config.dynamic_config import DynamicBrokerConfig
from moldau.core.server.config.node_config import NodeConfig, options, parse_node_config
from moldau.core.server.config.tls_config import dynamic_tls_options
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.dispatch.forwarding import install_forwarding
from moldau.core.server.dispatch.response_cache import ResponseCache
from moldau.core.server.dispatch.services import BrokerServices
from moldau.core.server.log_directories import create_formatter, open_directories, warn_about_missing_log_dirs
from moldau.core.server.monitoring.diagnostics import process_diagnostics
from moldau.core.server.monitoring.http_endpoints import MonitoringEndpoints
from moldau.core.server.monitoring.status_log import BrokerStatus, StatusLog
from moldau.core.server.network.connections import ConnectionManager, SessionFactory, listen_error
from moldau.core.server.network.sasl_session import SaslSession
from moldau.core.server.network.session import ClientSession
from moldau.core.server.network.tls_listeners import TlsListeners
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from moldau.core.server.subprocesses.cleaner_process import CleanerProcess
from moldau.core.server.subprocesses.recompression_pool import RecompressionPool
from moldau.core.server.tenant_limits.holdings import HoldingsMeter
from moldau.core.server.tenant_limits.limiter import TenantLimiter
from moldau.core.server.tenant_limits.usage_handler import install_usage_handler
from moldau.core.server.tenants.authorizer_check import missing_authorizer
from moldau.core.server.tenants.table import TenantTables
from moldau.core.server.ticker import Ticker
from moldau.core.server.transactions.add_partitions import AddPartitionsToTxnManager
from moldau.core.server.transactions.marker_writer import TxnMarkerWriter
from moldau.core.server.transactions.partition_verification import PartitionVerifier
from moldau.core.server.transactions.producer_ids import ProducerIdManager

log = logging.getLogger("moldau.server")

T = TypeVar("T")

DRAIN_STEP_S = 0.01
COLD_READ_THREADS = 2
HOUSEKEEPING_MS = 5000
NO_CONTROLLER_MS = 1000  # how long a shutdown waits while no active controller is known
CONTROLLED_SHUTDOWN_POLL_MS = 50


class BrokerServer:
    """One node of a cluster, on the running event loop."""

    def __init__(self, configs: NodeConfig, *, files: Files | None = None, clock: Clock | None = None) -> None:
        self.configs = configs
        self.endpoints: list[ListenerAddress] = []
        self.failed = asyncio.Event()
        self.failure = "the metadata log directory or all log directories are offline"  # why `failed` is set
        self._files = files or OsFiles()
        if isinstance(self._files, OsFiles):
            self._files.reserve_descriptors(configs.broker.reserved_descriptors)
        self._clock = clock or SystemClock()
        self._loop = asyncio.get_running_loop()
        self._recoder = RecompressionPool(self._loop, configs.broker.recoder_processes_max)
        self._workers: list[ThreadExecutor] = []
        self._opened: list[LogDirectory] = []
        self._housekeeping_due_ms = 0
        self._services: BrokerServices | None = None
        self._metrics_endpoint = metrics_endpoint(configs.broker)
        self._random: Callable[[int], bytes] = os.urandom
        logins = inter_node_logins(configs.given, configs.broker, configs.cluster)
        self._links = NetworkClient(self._loop, f"node-{configs.broker.node_id}", logins)
        self._controllers: ConnectionManager | None = None  # connections of the controller listeners
        self._ticker: Ticker | None = None
        self._stored: MetadataImage | None = None  # the metadata on disk, until it is known to be committed
        self.joining = False  # startup is waiting for other nodes
        self._catching_up = False  # catching up with the metadata: images may be stale and are not applied

    async def start(self) -> None:
        """Recover the logs, join the cluster, open the listeners. Cleans up on ConfigError and StorageError."""
        try:
            await self._start()
        except BaseException:
            if self.joining:
                await self.stop()
            else:
                self._release_resources()
            raise
        finally:
            self.joining = False

    def _release_resources(self) -> None:
        """Release threads, files and directory locks."""
        self._links.close()
        self._recoder.close()
        for worker in self._workers:
            worker.close()
        for directory in self._opened:
            directory.close()

    async def _start(self) -> None:
        config = self.configs.broker
        self.directories, identity = open_directories(config, self._formatter(), self._make_directory)
        self._opened += self.directories.opened
        known = {**options(), **dynamic_tls_options(self.configs.tls)}
        self.view = ConfigView(config.node_id, known, self.configs.given, kafka_keys.DYNAMIC)
        self.controller = self._make_controller(identity)
        self.member = ClusterMembership(self.configs, self._clock, self._loop, self._links, self.controller)
        self.controller.channel = self.member.channel("broker")
        self.member.watch_brokers()
        self.member.register_controller(random_uuid(self._random(16)))
        self._disk_full_fencing = DiskFullFencing(config.node_id, self.view.log_config, self._is_on_full_disk)
        self.live = DynamicBrokerConfig(self.configs, self.view)
        self.live.on_change.append(self._settings_changed)
        self.replicas = ReplicaManager(config.node_id, self.directories, self.view.log_config)
        self.replicas.validation_queues = ValidationQueues(self._recoder, self._clock, config.recoder_bytes_max)
        self.replicas.turns = LoopTimeBudget(self._clock.monotonic_ms, self._soon)
        self.replicas.peers = PeerBrokers(
            config.node_id,
            self._links,
            self.member.channel("replication"),
            listener=inter_broker_listener(config, self.configs.cluster),
            broker_epoch=lambda: self.member.lifecycle.epoch,
            clock=self._clock,
            config=self.configs.replication,
        )
        self._placements = DirectoryAssignmentReporter(
            self.controller.assign_directories, self._soon, self._clock.monotonic_ms
        )
        self.replicas.on_directories_assigned = self._placements.report
        self.replicas.now_ms = self._clock.monotonic_ms()  # requests come before the first tick
        self.groups = GroupCoordinator(
            self.configs.groups,
            self._clock,
            lambda: str(uuid.UUID(bytes=random_uuid(self._random(16)))),
            self._loop.call_soon,
        )
        self._producer_ids = ProducerIdManager(self.controller.allocate_producer_ids)
        self._marker_writer = TxnMarkerWriter(self.replicas, self.groups, self._clock, lambda: self.controller.image)
        self.transactions = TransactionCoordinator(
            self.configs.transactions,
            self._clock,
            self._loop.call_soon,
            self._producer_ids.next,
            self._marker_writer.write,
        )
        self._tenant_purge = TenantPurge(self.groups, self.transactions)
        self.directories.moves = self.moves = self._make_alter_log_dirs_manager()
        self.member.lifecycle.log_ends = self.replicas.log_ends.report
        self.replicas.log_ends.on_leaderless = partial(self._soon, self.member.lifecycle.run_now)
        self.replicas.on_became_leader = self._on_partition_led
        self.replicas.on_lost_leadership = self._on_partition_lost
        self.controller.on_image.append(self._image_changed)

        self.controller.load()
        if self._is_single_voter():
            await self._start_single_node()
        else:
            await self._join()
        self.directories.resume_moves()

    # -- startup: as a single node, as a broker in a cluster, or as a controller only

    def _is_single_voter(self) -> bool:
        """Whether this node has both roles and is the only voter."""
        roles = set(self.configs.broker.process_roles)
        return roles == {BROKER, CONTROLLER} and self.controller.quorum.voters.ids == (self.configs.broker.node_id,)

    async def _start_single_node(self) -> None:
        registration = self._registration()
        outcome = await wait_for_pending(self.controller.start(registration))
        if isinstance(outcome, Refusal):
            path = self.directories.metadata.path
            raise StorageError(f"{path}: the metadata cannot be written: {outcome.message or outcome.code.name}")
        self._require_authorizer(self.controller.image)
        self._check_partitions()
        self._assemble()
        await self._open_controller_listeners()
        await self._listen()
        await self._open_monitoring()
        self._start_ticking()
        introduction = self.member.registration_request(registration, self.controller.image.cluster_id, -1)
        self.member.lifecycle.resume(self.controller.broker_epoch, introduction)

    async def _join(self) -> None:
        """Join the metadata quorum, then register with the active controller."""
        if self.configs.broker.authorizer_class_name:
            self._stored = self.controller.writer.stored()
        elif CONTROLLER in self.configs.broker.process_roles:  # before it listens, votes or is elected
            self._require_authorizer(self.controller.writer.stored())
        self._assemble()
        await self._open_controller_listeners()
        await self._open_monitoring()
        self._catching_up = BROKER in self.configs.broker.process_roles  # a controller-only node has no partitions
        self._start_ticking()
        self.joining = True
        self.controller.join_quorum()
        if BROKER not in self.configs.broker.process_roles:
            return
        life = self.member.lifecycle
        epoch = self.directories.metadata.last_broker_epoch
        life.register(self.member.registration_request(self._registration(), self.controller.image.cluster_id, epoch))
        timeout_ms = self.configs.cluster.registration_timeout_ms
        try:
            await asyncio.wait_for(wait_for_pending(life.registered), timeout_ms / 1000)
        except TimeoutError:
            raise ConfigError(
                f"this broker could not register with a controller in {timeout_ms} ms "
                "(initial.broker.registration.timeout.ms): see the log for the cause"
            ) from None
        await wait_for_pending(life.caught_up)
        self._catching_up = False
        self._image_changed(self.controller.image, MetadataImage())
        self._check_partitions()
        await self._listen()
        life.ready()
        await wait_for_pending(life.unfenced)

    def _require_authorizer(self, image: MetadataImage) -> None:
        if problem := missing_authorizer(self.configs.broker, image):
            raise ConfigError(problem)

    def _check_partitions(self) -> None:
        """With current metadata: set stray partitions aside; warn about missing ones and ignored settings."""
        self.directories.rename_strays(partial(self.replicas.is_assigned_here, self.controller.image))
        warn_about_missing_log_dirs(self.controller.image, self.configs.broker.node_id)
        given = self.configs.given.get(eligible_leader_replicas.MIN_ISR_CONFIG)
        minimum = eligible_leader_replicas.overriding_min_isr(self.controller.image, given)
        if minimum is not None:
            log.warning(
                "%s=%s has no effect: %s was set for the whole cluster, at its first start or later. To change it: "
                "moldau cluster alter --default --set %s=%s",
                *(
                    eligible_leader_replicas.MIN_ISR_CONFIG,
                    given,
                    minimum,
                    eligible_leader_replicas.MIN_ISR_CONFIG,
                    given,
                ),
            )

    def _start_ticking(self) -> None:
        status_log = StatusLog(self.configs.broker.status_log_interval_ms, self._status)
        # Separate callbacks, so that one that fails does not block the others.
        ticks: list[Callable[[int], None]] = [self._connections.tick, self.replicas.tick, self.groups.tick]
        ticks += [self.transactions.tick, self._tenant_purge.tick, self._links.tick]
        ticks.append(self.tenant_limits.tick)
        self._cleaner_process = CleanerProcess(self._loop)
        self.cleaner = LogCleaner(
            self._cleaner_process, self._clock, lambda: self.live.current.cleaner, lambda: self._opened
        )
        self.monitoring.watch_cleaner(self.cleaner.stats)
        more = [self._tick, self.tls.tick, self.logins.tick, status_log.tick, self.monitoring.tick, self.cleaner.tick]
        if self._controllers is not None:
            more.append(self._controllers.tick)
        if self.auditor is not None:
            more.append(self.auditor.tick)
        self._ticker = Ticker(self._loop, self._clock, [*ticks, *more], self.groups.next_deadline_ms)
        self._ticker.start()

    # -- building

    def _make_alter_log_dirs_manager(self) -> AlterLogDirsManager:
        moves = AlterLogDirsManager(
            self._worker("moves"),
            self._clock,
            lambda: self.live.current.broker.moving_bytes_per_second,
            lambda partition_log: self.cleaner.is_cleaning(partition_log),
        )
        moves.on_moved = lambda partition_log, home: self._placements.report(
            {(partition_log.topic_id, partition_log.partition): home.id}
        )
        return moves

    def _make_tenant_limiter(self) -> TenantLimiter:
        config, peers = self.configs.broker, self.replicas.peers
        limiter = TenantLimiter(
            self.configs.tenant_limits,
            self._clock,
            lambda: self.controller.image,
            HoldingsMeter(self.replicas, self.groups, self.transactions),
            (config.node_id, os.urandom(8).hex()),
            peers.send if peers is not None and BROKER in config.process_roles else None,
        )
        self.controller.on_limit_reached = limiter.rejected
        return limiter

    def _worker(self, name: str, threads: int = 1) -> ThreadExecutor:
        worker = ThreadExecutor(self._loop, name, threads)
        self._workers.append(worker)
        return worker

    def _soon(self, call: Callable[[], None]) -> None:
        self._loop.call_soon(call)

    def _make_directory(self, path: str) -> LogDirectory:
        directory = LogDirectory(
            path,
            self._files,
            self._clock,
            self.configs.directory,
            workers=DirectoryExecutors(*(self._worker(name) for name in DirectoryExecutors._fields)),
            call_soon=self._loop.call_soon,
            defaults=self.configs.topics,
        )
        directory.on_offline = lambda _problem: self._directory_lost(directory)
        return directory

    def _formatter(self) -> formatter.StorageFormatter:
        return create_formatter(self.configs.broker, self._files, self._clock, self._random)

    def _make_controller(self, identity: formatter.StorageIdentity) -> QuorumController:
        worker = self._worker("metadata")
        around = MetadataReplicaDependencies(
            self._files, self._clock, worker, self._links, self._soon, self._later, self._random, self._quorum_failed
        )
        return make_controller(self.configs, self.view, identity, self.directories.metadata, around)

    def _later(self, ms: int, call: Callable[[], None]) -> None:
        self._loop.call_later(ms / 1000, call)

    def _quorum_failed(self, why: str) -> None:
        log.critical("this node cannot continue in the metadata quorum: %s", why)
        self.failure = why
        self.failed.set()

    def _registration(self) -> LocalRegistration:
        config = self.configs.broker
        advertised = config.advertised()
        endpoints = tuple(
            EndpointImage(
                each.name,
                default_advertised_host(config) if where.host in WILDCARDS else where.host,
                where.port,
                security_protocol_id(config.protocol(each.name)),
            )
            for each in config.endpoints()
            for where in [advertised.get(each.name, each)]
        )
        rack = config.broker_rack or None
        online = self.directories.online_ids
        cordoned = self.directories.cordon(config.cordoned_log_dirs)
        supported = {**features.node_features(has_authorizer=bool(config.authorizer_class_name)), **features.LOG_ENDS}
        return LocalRegistration(config.node_id, self._random(16), endpoints, supported, online, rack, cordoned)

    def _assemble(self) -> None:
        table = self.table = DispatchTable()
        config = self.configs.broker
        if config.authorizer_class_name:
            install_guards(table)
        self.logins = LoginServices(self.configs, self.controller, self._clock, self._random, self._worker)
        self._cold_reads = self._worker("cold-reads", COLD_READ_THREADS)
        services = self._services = BrokerServices(
            config=self.live.current.broker,
            clock=self._clock,
            loop=self._loop,
            controller=self.controller,
            replicas=self.replicas,
            groups=self.groups,
            transactions=self.transactions,
            config_view=self.view,
            apis=table.apis,
            advertised=config.advertised(),
            answer_cache=ResponseCache(),
            producer_ids=self._producer_ids,
            admissions=PartitionVerifier(
                AddPartitionsToTxnManager(self.transactions, self.replicas, lambda: self.controller.image),
                lambda: self.live.current.transactions.verifies,
            ),
            marker_writer=self._marker_writer,
            fetch_sessions=FetchSessionCache(
                config.fetch_session_slots,
                config.fetch_session_cache_bytes,
                self._random,
                self.configs.tenant_limits.fetch_sessions_percentage,
            ),
            cold_reads=self._cold_reads,
            authorizer=create_authorizer(config, self._acl_image(self.controller.image)),
            logins=self.logins,
        )
        self.tenant_limits = services.tenant_limits = self._make_tenant_limiter()
        around = (self._files, self._worker)
        self.auditor = create_auditor(self.configs.audit, services, table, around, self._random(4).hex())
        services.to_controller = self.member.channel("forwarding")
        services.controller_table = self.member.table
        install_forwarding(table)
        if config.authorizer_class_name:
            install_usage_handler(table, self.tenant_limits.exchange)
            install_produce_fast_path(table)
        self.tenant_tables = TenantTables(table, services)
        services.tenant_table = self.tenant_tables.of
        quotas = ClientQuotaManager(self.configs.quotas)
        self._connections = ConnectionManager(services, table, self._cold_reads, quotas)
        self._connections.apply_quotas(self.controller.image.quotas)
        for directory in self._opened:
            directory.writer.on_backpressure = self._pace_connections
            directory.writer.durable_rounds.inline_policy = InlineSyncPolicy(self._connections)
        self.monitoring = MonitoringEndpoints(services, self._connections, lambda: self._opened)
        services.trial = self._check_settings
        self.tls = TlsListeners(self._loop, self._clock, self.configs.tls_limits, self.configs.tls)
        self.tls.load(self.live.current.tls)  # apply dynamic settings stored before this start
        self.monitoring.watch_tls(self.tls)
        if CONTROLLER in config.process_roles:
            self.member.enable_local_requests(services)

    async def _listen(self) -> None:
        for endpoint in self.configs.broker.endpoints():
            self.endpoints.append(await self._open(endpoint, self._connections))
        for endpoint in self.configs.broker.shared_endpoints():
            await self._open(endpoint, self._connections, shared=True)

    async def _open_controller_listeners(self) -> None:
        config = self.configs.broker
        if self._services is None or CONTROLLER not in config.process_roles:
            return
        endpoints = config.controller_endpoints()
        if endpoints:
            self._controllers = self.member.serve(self._cold_reads)
        for endpoint in endpoints:
            assert self._controllers is not None
            opened = await self._open(endpoint, self._controllers)
            if BROKER not in config.process_roles:
                self.endpoints.append(opened)

    async def _open(
        self, endpoint: ListenerAddress, connections: ConnectionManager, *, shared: bool = False
    ) -> ListenerAddress:
        try:
            port = await connections.listen(endpoint, self._session_factory(endpoint), shared=shared)
        except (OSError, UnicodeError) as error:
            self._stop_listening()
            raise listen_error(endpoint, error) from error
        return endpoint._replace(port=port)

    def _stop_listening(self) -> None:
        self._connections.stop_listening()
        if self._controllers is not None:
            self._controllers.stop_listening()

    def _pace_connections(self) -> None:
        """While a disk lags, turn off request pipelining: producers are slowed down instead of rejected."""
        self._connections.serialize_requests(any(directory.writer.backpressure for directory in self._opened))

    def _session_factory(self, endpoint: ListenerAddress) -> SessionFactory:
        settings = self.configs.sasl.get(endpoint.name)

        def make(connections: ConnectionManager, name: str) -> ClientSession:
            return ClientSession(connections, name) if settings is None else SaslSession(connections, name, settings)

        return self.tls.secured(make) if endpoint.name in self.configs.tls else make

    async def _open_monitoring(self) -> None:
        endpoint = self._metrics_endpoint
        if endpoint is not None:
            try:
                await self.monitoring.listen(endpoint)
            except (OSError, UnicodeError) as error:
                self._stop_listening()
                raise listen_error(endpoint, error) from error

    # -- running

    def time_moved(self) -> None:
        """Run due timers now. For tests that advance the clock."""
        if self._ticker is not None:
            self._ticker.run_now()

    def reload(self) -> None:
        """Reload the TLS keys and certificates."""
        if self._services is not None:
            self.tls.reload()

    def _settings_changed(self, configs: NodeConfig) -> None:
        """Pass dynamically changed settings to the components that keep a config."""
        for directory in self._opened:
            directory.reconfigure(configs.directory)
        self.groups.reconfigure(configs.groups)
        cordoned = self.directories.cordon(configs.broker.cordoned_log_dirs)
        if self.controller.writer.active:
            self._soon(lambda: self.controller.cordon_directories(cordoned).then(_warn_on_failure("cordoned")))
        self.member.lifecycle.cordoned = cordoned
        self.member.lifecycle.run_now()
        if self._services is not None:  # the services are built
            for services in filter(None, (self._services, self.member.services)):
                services.config = configs.broker
            self.tls.load(configs.tls)

    def _check_settings(self, settings: Mapping[str, str]) -> str | None:
        """Why this broker could not run with `settings`; None if it could."""
        try:
            return self.tls.problem(parse_node_config(settings).tls)
        except ConfigError as error:
            return str(error)

    def _image_changed(self, image: MetadataImage, before: MetadataImage) -> None:
        if problem := missing_authorizer(self.configs.broker, image):
            self.failure = problem
            self.failed.set()
            return
        knows_rights = self._stored is not None and image.offset >= self._stored.offset
        rights_changed = image.acls is not before.acls or image.tenants is not before.tenants or knows_rights
        if self._services is not None and rights_changed:  # also on a controller
            authorizer = create_authorizer(self.configs.broker, self._acl_image(image), self._services.authorizer)
            for services in filter(None, (self._services, self.member.services)):
                services.authorizer = authorizer
        if self._services is not None and image.tenants is not before.tenants:
            self.tenant_tables.update(image.tenants, before.tenants)
            self.tenant_limits.tenants_changed()
            for connections in filter(None, (self._connections, self._controllers)):
                connections.tenants_changed()
        if self._services is not None and (deleted := deleted_principals(image, before)):
            for connections in filter(None, (self._connections, self._controllers)):
                connections.users_deleted(deleted)
        if self._catching_up:
            return
        self.live.image_changed(image)
        if self._services is not None and image.quotas is not before.quotas:
            self._connections.apply_quotas(image.quotas)
        self.groups.on_image(image, before)
        self.transactions.on_image(image)
        self._tenant_purge.update(image.tenants)
        self.replicas.apply(image, before)

    def _acl_image(self, image: MetadataImage) -> MetadataImage:
        """The image whose ACLs apply: the one on disk, until the committed one has caught up with it.

        Controllers listen before they know what is committed, and without ACLs they might allow everything.
        """
        if self._stored is not None and image.offset >= self._stored.offset:
            self._stored = None
        return self._stored or image

    def _on_partition_led(self, partition: Partition) -> None:
        if partition.topic == OFFSETS_TOPIC:
            self.groups.on_partition_led(partition.index, partition)
        elif partition.topic == TRANSACTIONS_TOPIC:
            self.transactions.on_partition_led(partition.index, partition)

    def _on_partition_lost(self, partition: Partition) -> None:
        self.monitoring.lost(partition)
        if partition.topic == OFFSETS_TOPIC:
            self.groups.on_partition_lost(partition.index)
        elif partition.topic == TRANSACTIONS_TOPIC:
            self.transactions.on_partition_lost(partition.index)

    def _directory_lost(self, directory: LogDirectory) -> None:
        """Continue with the other directories, unless this one held the metadata or was the last."""
        left = self.directories.online
        if directory is self.directories.metadata or not left:
            self.failed.set()
            return
        log.error("continuing with the log directories %s", ", ".join(each.path for each in left))
        self.member.lifecycle.offline.append(directory.id)
        if self.controller.writer.active:
            self._soon(
                lambda: self.controller.set_online_directories(self.directories.online_ids).then(
                    _warn_on_failure("online")
                )
            )
        else:
            self.member.lifecycle.run_now()

    def _tick(self, now_ms: int) -> None:
        self.controller.tick()
        self._placements.tick(now_ms)
        self.directories.tick(now_ms)
        self._check_disk_space(now_ms)
        nodes = {*self.controller.image.brokers, *self.controller.quorum.voters.ids}
        for directory in self._opened:
            if directory.writer.durable_rounds.inline_policy is not None:
                directory.writer.durable_rounds.inline_policy.other_nodes = nodes != {self.configs.broker.node_id}
        if now_ms >= self._housekeeping_due_ms:
            self._housekeeping_due_ms = now_ms + HOUSEKEEPING_MS
            self.directories.housekeeping()

    def _check_disk_space(self, now_ms: int) -> None:
        full_disks = sum(directory.reserve.released for directory in self.directories.online)
        if full_disks and not self._catching_up:
            self._disk_full_fencing.evaluate(self.controller.image, full_disks, now_ms)
        else:
            self._disk_full_fencing.reset()
        self.member.lifecycle.request_fencing(self._disk_full_fencing.wanted)

    def _is_on_full_disk(self, topic: str, index: int) -> bool:
        home = self.directories.directory_of(topic, index)
        return home is not None and home.reserve.released

    def state(self) -> dict[str, object]:
        """Diagnostics for a bug report that the Kafka protocol does not expose."""
        return process_diagnostics(self.configs, self.directories, self._loop)

    def _status(self) -> BrokerStatus:
        partitions = sum(1 for _ in self.directories.logs())
        return BrokerStatus(self._connections.count, partitions, self.directories.offsets_assigned())

    # -- stopping

    def _shut_down(self, keep: bool) -> Pending[bool]:
        """Flush every directory. True if all online ones shut down cleanly."""
        closing: Pending[bool] = Pending()
        flushing = [each for each in self.directories.opened if not each.offline or each is self.directories.metadata]
        outcomes: list[bool] = []

        def flushed(clean: bool) -> None:
            outcomes.append(clean)
            if len(outcomes) == len(flushing):
                closing.complete(all(outcomes))

        for directory in flushing:
            directory.shut_down(self.controller.broker_epoch if keep else None).then(flushed)
        return closing

    async def _controlled_shutdown(self, allowed_ms: int) -> None:
        """Controlled shutdown: move this broker's leaderships to other brokers, if there are any."""
        life = self.member.lifecycle
        if self.configs.cluster.controlled_shutdown_enable:
            life.begin_controlled_shutdown()
            released = asyncio.ensure_future(wait_for_pending(life.released))
            left_ms = allowed_ms
            while not released.done() and left_ms > 0:
                if not self.member.knows_controller:  # the other nodes may be stopping too
                    left_ms = min(left_ms, NO_CONTROLLER_MS)
                await asyncio.wait([released], timeout=CONTROLLED_SHUTDOWN_POLL_MS / 1000)
                left_ms -= CONTROLLED_SHUTDOWN_POLL_MS
            if not released.done():
                released.cancel()
                log.warning("controlled shutdown timed out: stopping without the controller's confirmation")
        life.stop()
        if len(self.controller.quorum.voters.ids) > 1:
            self.controller.quorum.resign()  # so that the other voters need not wait for a timeout

    async def stop(self, *, keep: bool = True) -> bool:
        """Drain, flush and close. True if everything is on disk and the clean shutdown marker is written.

        Draining gets half of the shutdown timeout, the disk the other half. `keep=False` means that the data is about
        to be removed, so no time is spent on preparing the next start.
        """
        allowed_ms = self.configs.broker.shutdown_timeout_ms
        deadline_ms = self._clock.monotonic_ms() + allowed_ms
        await self._controlled_shutdown(allowed_ms // 2)
        self.controller.quorum.retire()
        if self._ticker is not None:
            self._ticker.stop()
        self.cleaner.stop()
        self.moves.stop()
        await self._cleaner_process.wait_ended()
        self._stop_listening()
        self._connections.quiesce()
        while self.replicas.waiting or self._connections.has_unsent_responses or self.moves.swapping:
            if self._clock.monotonic_ms() >= deadline_ms - allowed_ms // 2:
                break
            await asyncio.sleep(DRAIN_STEP_S)
        if self.auditor is not None:
            left_s = max(0, deadline_ms - self._clock.monotonic_ms()) / 2000
            with contextlib.suppress(TimeoutError):  # the write failure is already logged
                await asyncio.wait_for(wait_for_pending(self.auditor.close()), left_s)
        self.replicas.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._connections.close()
        if self._controllers is not None:
            self._controllers.close()
        self._links.close()
        self._recoder.close()
        self.monitoring.close()
        left_s = max(0, deadline_ms - self._clock.monotonic_ms()) / 1000
        try:
            clean = await asyncio.wait_for(wait_for_pending(self._shut_down(keep)), left_s)
        except TimeoutError:
            log.error("the flush did not finish in time: the next start will recover the logs")
            return False  # a hung disk would block closing the workers; their threads end with the process
        await self._recoder.ended()
        self._release_resources()
        return clean


def _warn_on_failure(what: str) -> Callable[[object], None]:
    """A callback that logs a failed update of log directories. Heartbeats repeat the update."""

    def outcome(answer: object) -> None:
        if isinstance(answer, Refusal):
            log.warning(
                "cannot record the %s log directories in the metadata: %s", what, answer.message or answer.code.name
            )

    return outcome


async def wait_for_pending(pending: Pending[T]) -> T:
    """Await a `Pending`."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    def tell(value: T) -> None:
        if not future.done():  # the waiter may have been cancelled
            future.set_result(value)

    pending.then(tell)
    return await future
