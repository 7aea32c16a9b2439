"""Declares every exported metric: name, type, labels and help text. docs/reference/metrics.md shows the same table.

Names are those that Kafka dashboards use: the JMX exporter's (`kafka_server_...`, as in its example configuration and
Strimzi's) and kafka_exporter's (`kafka_topic_...`, `kafka_consumergroup_...`). Moldau's own begin with `moldau_`.
"""

from __future__ import annotations

from moldau.core.base.prometheus import Metric

_T = ("topic",)
_TP = ("topic", "partition")
_G = ("consumergroup",)
_GT = ("consumergroup", "topic")
_GTP = ("consumergroup", "topic", "partition")
_RUC = ("resource", "user", "clientId")  # a label is empty if the quota does not depend on it


def _counter(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, "counter", labels, help)


def _gauge(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, "gauge", labels, help)


# -- the cluster and this broker in it

BROKERS = _gauge("kafka_brokers", "Brokers that are registered and not fenced.")
BROKER_INFO = _gauge("kafka_broker_info", "Always 1; the labels give a broker's address.", ("id", "address"))
BROKER_STATE = _gauge(
    "kafka_server_kafkaserver_brokerstate", "3 while the broker is running, 6 while it is shutting down."
)
PARTITION_COUNT = _gauge("kafka_server_replicamanager_partitioncount", "Partitions this broker hosts.")
LEADER_COUNT = _gauge("kafka_server_replicamanager_leadercount", "Partitions this broker leads.")
UNDER_REPLICATED = _gauge(
    "kafka_server_replicamanager_underreplicatedpartitions",
    "Partitions led by this broker with replicas that are not in sync.",
)
UNDER_MIN_ISR = _gauge(
    "kafka_server_replicamanager_underminisrpartitioncount",
    "Partitions led by this broker with fewer in-sync replicas than min.insync.replicas.",
)
ISR_SHRINKS = _counter("kafka_server_replicamanager_isrshrinks_total", "Replicas that fell out of sync.")
ISR_EXPANDS = _counter("kafka_server_replicamanager_isrexpands_total", "Replicas that came back in sync.")
ACTIVE_CONTROLLERS = _gauge(
    "kafka_controller_kafkacontroller_activecontrollercount", "1 if this node is the active controller."
)
ACTIVE_BROKERS = _gauge("kafka_controller_kafkacontroller_activebrokercount", "Brokers that are not fenced.")
FENCED_BROKERS = _gauge("kafka_controller_kafkacontroller_fencedbrokercount", "Brokers that are fenced.")
GLOBAL_TOPICS = _gauge("kafka_controller_kafkacontroller_globaltopiccount", "Topics of the cluster.")
GLOBAL_PARTITIONS = _gauge("kafka_controller_kafkacontroller_globalpartitioncount", "Partitions of the cluster.")
OFFLINE_PARTITIONS = _gauge("kafka_controller_kafkacontroller_offlinepartitionscount", "Partitions without a leader.")
UNCLEAN_ELECTIONS = _counter(
    "kafka_controller_controllerstats_uncleanleaderelections_total",
    "Elections of a leader that may lack records.",
)
OFFLINE_DIRECTORIES = _gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that failed.")
AT_MIN_ISR = _gauge(
    "kafka_server_replicamanager_atminisrpartitioncount",
    "Partitions led by this broker with exactly min.insync.replicas in-sync replicas.",
)
APPLIED = _gauge(
    "kafka_server_brokermetadatametrics_last_applied_record_offset",
    "Offset of the last metadata record that this broker has applied.",
)
COMMITTED = _gauge(
    "kafka_controller_kafkacontroller_lastcommittedrecordoffset", "Offset of the last committed metadata record."
)
RAFT_STATE = _gauge(
    "kafka_server_raftmetrics_current_state",
    "Always 1; the label is this node's role in the quorum: leader, follower, observer, candidate, prospective, "
    "unattached or resigned.",
    ("current_state",),
)
RAFT_VOTERS = _gauge("kafka_server_raftmetrics_number_of_voters", "Voters of the quorum.")
RAFT_EPOCH = _gauge("kafka_server_raftmetrics_current_epoch", "The quorum's epoch.")
RAFT_LEADER = _gauge("kafka_server_raftmetrics_current_leader", "The node that leads the quorum.")
RAFT_VOTE = _gauge("kafka_server_raftmetrics_current_vote", "The node that this node voted for.")
RAFT_HIGH_WATERMARK = _gauge("kafka_server_raftmetrics_high_watermark", "The high watermark of the metadata log.")
RAFT_LOG_END = _gauge("kafka_server_raftmetrics_log_end_offset", "The end offset of the metadata log.")

RAFT_COMMIT_TIME = _gauge(
    "kafka_server_raftmetrics_commit_latency_avg",
    "Milliseconds from the append of a metadata record to its commit: the average of the last minute.",
)
RAFT_APPENDS = _gauge(
    "kafka_server_raftmetrics_append_records_rate", "Metadata records appended per second, over the last minute."
)

# -- connections, requests, the loop

CONNECTIONS = _gauge(
    "kafka_server_socket_server_metrics_connection_count", "Connections that are open, by listener.", ("listener",)
)
CONNECTIONS_CREATED = _counter("kafka_server_socket_server_metrics_connection_creation_total", "Connections accepted.")
CONNECTIONS_REFUSED = _counter("moldau_connections_refused_total", "Connections rejected because a limit was reached.")
REQUESTS = _counter(
    "kafka_network_requestmetrics_requests_total", "Requests, by API and version.", ("request", "version")
)
ERRORS = _counter(
    "kafka_network_requestmetrics_errors_total",
    "Error codes in responses, by API and code; one for each partition, group or resource that failed.",
    ("request", "error"),
)
TOTAL_TIME = _gauge(
    "kafka_network_requestmetrics_totaltimems",
    "Request time in milliseconds, including waits: quantiles of the last 600 samples.",
    ("request", "quantile"),
)
# Not declared as a counter, because Prometheus counter names end in _total.
TOTAL_TIME_COUNT = _gauge("kafka_network_requestmetrics_totaltimems_count", "Requests so far, by API.", ("request",))
RECEIVE_BYTES = _gauge("moldau_receive_buffer_bytes", "Bytes of partly received requests.")
SEND_BYTES = _gauge("moldau_send_buffer_bytes", "Bytes of pending and unsent responses.")
AUDIT_EVENTS = _counter("moldau_audit_events_total", "Events written to the audit log since the start.")
AUDIT_LOST = _counter("moldau_audit_lost_total", "Audit events dropped because the buffer was full.")
AUDIT_WAITING = _gauge("moldau_audit_waiting_bytes", "Bytes of events that wait to be written to the audit log.")
FETCH_SESSIONS = _gauge("kafka_server_fetchsessioncache_numincrementalfetchsessions", "Fetch sessions in the cache.")
FETCH_SESSION_PARTITIONS = _gauge(
    "kafka_server_fetchsessioncache_numincrementalfetchpartitionscached", "Partitions in fetch sessions."
)
FETCH_SESSION_EVICTIONS = _counter(
    "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total", "Fetch sessions evicted from the cache."
)
HANDLER_IDLE = _gauge(
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "The fraction of the last 10 s in which the event loop used no CPU, from 0 to 1.",
)
NETWORK_IDLE = _gauge(
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "The event loop's idle fraction, from 0 to 1: one loop does both network I/O and request handling.",
)
LOOP_BUSY = _counter("moldau_event_loop_busy_seconds_total", "CPU time that the event loop's thread used.")
LOOP_LAG = Metric("moldau_event_loop_lag_seconds", "histogram", (), "Delay of the event loop's 100 ms timer.")

# -- topics

BYTES_IN = _counter(
    "kafka_server_brokertopicmetrics_bytesin_total",
    "Bytes of records written, by topic; without the label, the total.",
    _T,
)
BYTES_OUT = _counter(
    "kafka_server_brokertopicmetrics_bytesout_total",
    "Bytes of records sent to consumers, by topic; without the label, the total.",
    _T,
)
MESSAGES_IN = _counter(
    "kafka_server_brokertopicmetrics_messagesin_total",
    "Records appended, by topic since its creation; without the label, the total since the start.",
    _T,
)
PRODUCES = _counter(
    "kafka_server_brokertopicmetrics_totalproducerequests_total",
    "Batches written or rejected, by topic; without the label, the total.",
    _T,
)
FETCHES = _counter(
    "kafka_server_brokertopicmetrics_totalfetchrequests_total",
    "Fetch responses that included the topic; without the label, the total.",
    _T,
)
FAILED_PRODUCES = _counter(
    "kafka_server_brokertopicmetrics_failedproducerequests_total",
    "Batches rejected or lost, by topic; without the label, the total, including unknown topics.",
    _T,
)
FAILED_FETCHES = _counter(
    "kafka_server_brokertopicmetrics_failedfetchrequests_total",
    "Partition errors in Fetch responses, by topic; without the label, the total.",
    _T,
)
TOPIC_PARTITIONS = _gauge("kafka_topic_partitions", "Partitions of the topic.", _T)

# -- partitions

CURRENT_OFFSET = _gauge("kafka_topic_partition_current_offset", "The high watermark.", _TP)
OLDEST_OFFSET = _gauge("kafka_topic_partition_oldest_offset", "The first offset that can be read.", _TP)
LEADER = _gauge("kafka_topic_partition_leader", "The broker that leads the partition; -1 for none.", _TP)
REPLICAS = _gauge("kafka_topic_partition_replicas", "Replicas of the partition.", _TP)
IN_SYNC = _gauge("kafka_topic_partition_in_sync_replica", "Replicas that are in sync.", _TP)
PREFERRED = _gauge("kafka_topic_partition_leader_is_preferred", "1 if the preferred replica is the leader.", _TP)
PARTITION_UNDER_REPLICATED = _gauge(
    "kafka_topic_partition_under_replicated_partition", "1 if some replicas are not in sync.", _TP
)
PARTITION_UNDER_MIN_ISR = _gauge(
    "kafka_cluster_partition_underminisr", "1 if fewer replicas are in sync than min.insync.replicas.", _TP
)
PARTITION_AT_MIN_ISR = _gauge(
    "kafka_cluster_partition_atminisr", "1 if exactly min.insync.replicas replicas are in sync.", _TP
)
PARTITION_REPLICAS = _gauge("kafka_cluster_partition_replicascount", "Replicas of the partition.", _TP)
LOG_SIZE = _gauge("kafka_log_log_size", "Bytes of the partition's segments.", _TP)
LOG_START = _gauge("kafka_log_log_logstartoffset", "The log's first offset.", _TP)
LOG_END = _gauge("kafka_log_log_logendoffset", "The offset that the next record gets.", _TP)
LOG_SEGMENTS = _gauge("kafka_log_log_numlogsegments", "Segments of the log.", _TP)
APPEND_KEYS = _gauge(
    "moldau_append_keys", "Keys of a partition with moldau.append.condition; an estimate after deletions.", _TP
)
SERIES_LEFT_OUT = _gauge(
    "moldau_metrics_left_out",
    "Partitions, committed offsets, quotas and tenants that are not exported because of moldau.metrics.*.max.",
)

# -- groups

GROUPS = _gauge("kafka_coordinator_group_groupmetadatamanager_numgroups", "Groups of this coordinator.")
GROUPS_EMPTY = _gauge("kafka_coordinator_group_groupmetadatamanager_numgroupsempty", "Groups without a member.")
GROUPS_PREPARING = _gauge(
    "kafka_coordinator_group_groupmetadatamanager_numgroupspreparingrebalance",
    "Groups waiting for their members to join.",
)
GROUPS_COMPLETING = _gauge(
    "kafka_coordinator_group_groupmetadatamanager_numgroupscompletingrebalance",
    "Groups that wait for their leader's assignment.",
)
GROUPS_STABLE = _gauge("kafka_coordinator_group_groupmetadatamanager_numgroupsstable", "Groups in the Stable state.")
CONSUMER_GROUPS = _gauge(
    "kafka_server_group_coordinator_metrics_consumer_group_count", "KIP-848 groups, by their state.", ("state",)
)
GROUP_OFFSETS = _gauge("kafka_coordinator_group_groupmetadatamanager_numoffsets", "Committed offsets of all groups.")
GROUP_MEMBERS = _gauge("kafka_consumergroup_members", "Members of the group.", _G)
GROUP_OFFSET = _gauge("kafka_consumergroup_current_offset", "The group's committed offset.", _GTP)
GROUP_LAG = _gauge("kafka_consumergroup_lag", "Records between the committed offset and the high watermark.", _GTP)
GROUP_LAG_SECONDS = _gauge(
    "moldau_consumergroup_lag_seconds", "The age of the first record that the group has not committed.", _GTP
)
GROUP_OFFSET_SUM = _gauge("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets in a topic.", _GT)
GROUP_LAG_SUM = _gauge("kafka_consumergroup_lag_sum", "Sum of the lag in a topic.", _GT)

# -- quotas

QUOTA_RATE = _gauge(
    "kafka_server_quota_byte_rate", "Bytes per second of a client with a quota, over the quota windows.", _RUC
)
QUOTA_THROTTLE = _gauge(
    "kafka_server_quota_throttle_time",
    "Throttle time of a client that exceeded its quota, in milliseconds: the average of the last minute.",
    _RUC,
)

# -- TLS

HANDSHAKES = _counter("moldau_tls_handshakes_total", "TLS handshakes, by outcome.", ("outcome",))
HANDSHAKES_OPEN = _gauge("moldau_tls_handshakes_open", "TLS handshakes in progress.")
CERTIFICATE_ENDS = _gauge(
    "moldau_tls_certificate_end_seconds",
    "Expiry time of a listener's certificate, in seconds since 1970.",
    ("listener",),
)
# -- transactions

TRANSACTIONS = _gauge("moldau_transactions", "Transactional ids of this coordinator, by state.", ("state",))
TRANSACTION_ENDS = _gauge(
    "moldau_transaction_ends", "Committed or aborted transactions whose markers are not all written yet."
)

# -- the disk

FSYNC = Metric("moldau_fsync_seconds", "histogram", (), "Duration of the sync rounds that responses wait for.")
SYNC_ROUNDS = _counter(
    "moldau_sync_rounds_total", "Sync rounds started; the label says whether responses wait for them.", ("durable",)
)
UNSYNCED = _gauge("moldau_unsynced_bytes", "Bytes that are written and wait for a sync round.")
WRITES = _counter("moldau_log_writes_total", "Writes to logs: one per partition and event loop iteration.")
WRITE_FAILURES = _counter("moldau_log_write_failures_total", "Writes to logs that failed.")

DIRECTORY_SIZE = _gauge(
    "moldau_log_directory_size_bytes", "Size of the file system of a log directory.", ("directory",)
)
DIRECTORY_FREE = _gauge(
    "moldau_log_directory_free_bytes",
    "Space available to the broker on the file system of a log directory.",
    ("directory",),
)

# -- compaction

DIRTIEST = _gauge(
    "kafka_log_logcleanermanager_max_dirty_percent", "The highest dirty ratio of a compacted log, 0 to 100."
)
SINCE_LOOKED = _gauge(
    "kafka_log_logcleanermanager_time_since_last_run_ms",
    "Milliseconds since the cleaner last looked for logs to compact.",
)
UNCLEANABLE = _gauge(
    "kafka_log_logcleanermanager_uncleanable_partitions_count",
    "Logs that the cleaner currently skips because compacting them failed.",
)
CLEAN_TIME = _gauge("kafka_log_logcleaner_max_clean_time_secs", "How long the last round of compaction took.")
RECOPY = _gauge("kafka_log_logcleaner_cleaner_recopy_percent", "How much of the last round's input was kept, 0 to 100.")
BUFFER_USED = _gauge(
    "kafka_log_logcleaner_max_buffer_utilization_percent", "How full the offset map was in the last round, 0 to 100."
)
CLEAN_ROUNDS = _counter("moldau_compaction_rounds_total", "Rounds of compaction that were finished.")
CLEAN_FAILURES = _counter("moldau_compaction_failures_total", "Rounds of compaction that failed.")

# -- tenants

_N = ("tenant",)
_NL = ("tenant", "limit")  # a limit is named by its setting, such as max.partitions
TENANT_SUSPENDED = _gauge("moldau_tenant_suspended", "1 while the tenant is suspended.", _N)
TENANT_USAGE = _gauge("moldau_tenant_usage", "What the tenant uses in the whole cluster, in the limit's unit.", _NL)
TENANT_LIMIT = _gauge("moldau_tenant_limit", "The value of each limit that is set.", _NL)
TENANT_BYTES_IN = _counter("moldau_tenant_bytes_in_total", "Bytes that the tenant produced to this broker.", _N)
TENANT_BYTES_OUT = _counter("moldau_tenant_bytes_out_total", "Bytes that the tenant fetched from this broker.", _N)
TENANT_REQUEST_TIME = _counter(
    "moldau_tenant_request_seconds_total", "Time that this broker spent on the tenant's requests.", _N
)
TENANT_REJECTIONS = _counter("moldau_tenant_rejections_total", "Rejections by this node because of a limit.", _NL)
TENANT_THROTTLE = _counter(
    "moldau_tenant_throttle_seconds_total", "Throttle time that this broker imposed because of a limit.", _NL
)

# -- the process

BUILD = _gauge(
    "moldau_build_info",
    "Always 1; the labels give the versions and the event loop.",
    ("version", "kafka", "python", "loop"),
)
CPU = _counter("process_cpu_seconds_total", "CPU time of all threads, user and system.")
START_TIME = _gauge("process_start_time_seconds", "Start time of the broker, in seconds since 1970.")
RESIDENT = _gauge("process_resident_memory_bytes", "Resident memory.")
VIRTUAL = _gauge("process_virtual_memory_bytes", "Virtual memory.")
OPEN_FILES = _gauge("process_open_fds", "File descriptors that are open.")
FILES_MAX = _gauge("process_max_fds", "File descriptors that may be open.")
DISK_READ = _gauge(
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "Bytes this process has read from disk, excluding page cache hits.",
)
DISK_WRITTEN = _gauge("kafka_server_kafkaserver_linux_disk_write_bytes", "Bytes this process has written to disk.")
GC_RUNS = _counter("python_gc_collections_total", "Runs of the garbage collector, by generation.", ("generation",))
GC_FOUND = _counter(
    "python_gc_objects_collected_total", "Objects the garbage collector freed, by generation.", ("generation",)
)

GC_PAUSES = Metric(
    "moldau_gc_pause_seconds",
    "histogram",
    (),
    "Duration of garbage collector pauses.",
)

ALL: tuple[Metric, ...] = tuple(value for value in list(globals().values()) if isinstance(value, Metric))
