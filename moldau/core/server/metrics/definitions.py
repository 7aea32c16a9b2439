"""Declares every metric of the broker, with its name, labels and help text.

The names are the ones that existing Kafka dashboards use. `kafka_server_...` and similar names come from the JMX
exporter, as configured in its example and in Strimzi. `kafka_topic_...` and `kafka_consumergroup_...` come from
kafka_exporter. Moldau's own metrics begin with `moldau_`.

Nothing is measured per record: most values are read during the scrape. Requests and the garbage collector are timed
only while the metrics listener is open. For each API and version, at most one request is timed every 100 ms.
"""

from __future__ import annotations

from moldau.core.base.prometheus import Metric, counter, gauge

_T = ("topic",)
_TP = ("topic", "partition")
_G = ("consumergroup",)
_GT = ("consumergroup", "topic")
_GTP = ("consumergroup", "topic", "partition")
_SHARE = ("group", "topic", "partition")
_RUC = ("resource", "user", "clientId")  # a label is empty if the quota does not depend on it

# -- the cluster and this broker in it

BROKERS = gauge("kafka_brokers", "Brokers that are registered and not fenced.")
BROKER_INFO = gauge("kafka_broker_info", "Always 1; the labels give a broker's address.", ("id", "address"))
BROKER_STATE = gauge(
    "kafka_server_kafkaserver_brokerstate", "3 while the broker is running, 6 while it is shutting down."
)
PARTITION_COUNT = gauge("kafka_server_replicamanager_partitioncount", "Partitions this broker hosts.")
LEADER_COUNT = gauge("kafka_server_replicamanager_leadercount", "Partitions this broker leads.")
UNDER_REPLICATED = gauge(
    "kafka_server_replicamanager_underreplicatedpartitions",
    "Partitions led by this broker with out-of-sync replicas. Replicas that the balancer is adding do not count.",
)
UNDER_MIN_ISR = gauge(
    "kafka_server_replicamanager_underminisrpartitioncount",
    "Partitions led by this broker with fewer in-sync replicas than min.insync.replicas.",
)
ISR_SHRINKS = counter("kafka_server_replicamanager_isrshrinks_total", "Replicas that fell out of sync.")
ISR_EXPANDS = counter("kafka_server_replicamanager_isrexpands_total", "Replicas that came back in sync.")
ACTIVE_CONTROLLERS = gauge(
    "kafka_controller_kafkacontroller_activecontrollercount", "1 if this node is the active controller."
)
ACTIVE_BROKERS = gauge("kafka_controller_kafkacontroller_activebrokercount", "Brokers that are not fenced.")
FENCED_BROKERS = gauge("kafka_controller_kafkacontroller_fencedbrokercount", "Brokers that are fenced.")
GLOBAL_TOPICS = gauge("kafka_controller_kafkacontroller_globaltopiccount", "Topics of the cluster.")
GLOBAL_PARTITIONS = gauge("kafka_controller_kafkacontroller_globalpartitioncount", "Partitions of the cluster.")
OFFLINE_PARTITIONS = gauge("kafka_controller_kafkacontroller_offlinepartitionscount", "Partitions without a leader.")
UNCLEAN_ELECTIONS = counter(
    "kafka_controller_controllerstats_uncleanleaderelections_total",
    "Elections of a leader that may lack records.",
)
OFFLINE_DIRECTORIES = gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that failed.")
AT_MIN_ISR = gauge(
    "kafka_server_replicamanager_atminisrpartitioncount",
    "Partitions led by this broker with exactly min.insync.replicas in-sync replicas.",
)
APPLIED = gauge(
    "kafka_server_brokermetadatametrics_last_applied_record_offset",
    "Offset of the last metadata record that this broker has applied.",
)
COMMITTED = gauge(
    "kafka_controller_kafkacontroller_lastcommittedrecordoffset", "Offset of the last committed metadata record."
)
RAFT_STATE = gauge(
    "kafka_server_raftmetrics_current_state",
    "Always 1; the label is this node's role in the quorum: leader, follower, observer, candidate, prospective, "
    "unattached or resigned.",
    ("current_state",),
)
RAFT_VOTERS = gauge("kafka_server_raftmetrics_number_of_voters", "Voters of the quorum.")
RAFT_EPOCH = gauge("kafka_server_raftmetrics_current_epoch", "The quorum's epoch.")
RAFT_LEADER = gauge("kafka_server_raftmetrics_current_leader", "The node that leads the quorum.")
RAFT_VOTE = gauge("kafka_server_raftmetrics_current_vote", "The node that this node voted for.")
RAFT_HIGH_WATERMARK = gauge("kafka_server_raftmetrics_high_watermark", "The high watermark of the metadata log.")
RAFT_LOG_END = gauge("kafka_server_raftmetrics_log_end_offset", "The end offset of the metadata log.")

RAFT_COMMIT_TIME = gauge(
    "kafka_server_raftmetrics_commit_latency_avg",
    "Milliseconds from the append of a metadata record to its commit: the average of the last minute.",
)
RAFT_APPENDS = gauge(
    "kafka_server_raftmetrics_append_records_rate", "Metadata records appended per second, over the last minute."
)

# -- connections, requests, the loop

CONNECTIONS = gauge(
    "kafka_server_socket_server_metrics_connection_count", "Connections that are open, by listener.", ("listener",)
)
CONNECTIONS_CREATED = counter("kafka_server_socket_server_metrics_connection_creation_total", "Connections accepted.")
CONNECTIONS_REFUSED = counter("moldau_connections_refused_total", "Connections rejected because a limit was reached.")
REQUESTS = counter(
    "kafka_network_requestmetrics_requests_total", "Requests, by API and version.", ("request", "version")
)
ERRORS = counter(
    "kafka_network_requestmetrics_errors_total",
    "Error codes in responses, by API and code; one for each partition, group or resource that failed.",
    ("request", "error"),
)
TOTAL_TIME = gauge(
    "kafka_network_requestmetrics_totaltimems",
    "Request time in milliseconds, including waits: quantiles of the last 600 samples.",
    ("request", "quantile"),
)
# Not declared as a counter, because Prometheus counter names end in _total.
TOTAL_TIME_COUNT = gauge("kafka_network_requestmetrics_totaltimems_count", "Requests so far, by API.", ("request",))
RECEIVE_BYTES = gauge("moldau_receive_buffer_bytes", "Bytes of partly received requests.")
SEND_BYTES = gauge("moldau_send_buffer_bytes", "Bytes of pending and unsent responses.")
AUDIT_EVENTS = counter("moldau_audit_events_total", "Events written to the audit log since the start.")
AUDIT_LOST = counter("moldau_audit_lost_total", "Audit events dropped because the buffer was full.")
AUDIT_WAITING = gauge("moldau_audit_waiting_bytes", "Bytes of events that wait to be written to the audit log.")
FETCH_SESSIONS = gauge("kafka_server_fetchsessioncache_numincrementalfetchsessions", "Fetch sessions in the cache.")
FETCH_SESSION_PARTITIONS = gauge(
    "kafka_server_fetchsessioncache_numincrementalfetchpartitionscached", "Partitions in fetch sessions."
)
FETCH_SESSION_EVICTIONS = counter(
    "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total", "Fetch sessions evicted from the cache."
)
HANDLER_IDLE = gauge(
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "The fraction of the last 10 s in which the event loop used no CPU, from 0 to 1.",
)
NETWORK_IDLE = gauge(
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "The event loop's idle fraction, from 0 to 1: one loop does both network I/O and request handling.",
)
LOOP_BUSY = counter("moldau_event_loop_busy_seconds_total", "CPU time that the event loop's thread used.")
LOOP_LAG = Metric("moldau_event_loop_lag_seconds", "histogram", (), "Delay of the event loop's 100 ms timer.")

# -- topics

BYTES_IN = counter(
    "kafka_server_brokertopicmetrics_bytesin_total",
    "Bytes of records written, by topic; without the label, the total.",
    _T,
)
BYTES_OUT = counter(
    "kafka_server_brokertopicmetrics_bytesout_total",
    "Bytes of records sent to consumers, by topic; without the label, the total.",
    _T,
)
MESSAGES_IN = counter(
    "kafka_server_brokertopicmetrics_messagesin_total",
    "Records that this broker appended as a leader; without the label, the total.",
    _T,
)
PRODUCES = counter(
    "kafka_server_brokertopicmetrics_totalproducerequests_total",
    "Batches written or rejected, by topic; without the label, the total.",
    _T,
)
FETCHES = counter(
    "kafka_server_brokertopicmetrics_totalfetchrequests_total",
    "Fetch responses that included the topic; without the label, the total.",
    _T,
)
FAILED_PRODUCES = counter(
    "kafka_server_brokertopicmetrics_failedproducerequests_total",
    "Batches rejected or lost, by topic; without the label, the total, including unknown topics.",
    _T,
)
FAILED_FETCHES = counter(
    "kafka_server_brokertopicmetrics_failedfetchrequests_total",
    "Partition errors in Fetch responses, by topic; without the label, the total.",
    _T,
)
TOPIC_PARTITIONS = gauge("kafka_topic_partitions", "Partitions of the topic. One broker exports it.", _T)

# -- partitions

CURRENT_OFFSET = gauge("kafka_topic_partition_current_offset", "The high watermark.", _TP)
OLDEST_OFFSET = gauge("kafka_topic_partition_oldest_offset", "The first offset that can be read.", _TP)
LEADER = gauge("kafka_topic_partition_leader", "The broker that leads the partition; -1 for none.", _TP)
REPLICAS = gauge("kafka_topic_partition_replicas", "Replicas of the partition.", _TP)
IN_SYNC = gauge("kafka_topic_partition_in_sync_replica", "Replicas that are in sync.", _TP)
PREFERRED = gauge("kafka_topic_partition_leader_is_preferred", "1 if the preferred replica is the leader.", _TP)
PARTITION_UNDER_REPLICATED = gauge(
    "kafka_topic_partition_under_replicated_partition", "1 if some replicas are not in sync.", _TP
)
PARTITION_UNDER_MIN_ISR = gauge(
    "kafka_cluster_partition_underminisr", "1 if fewer replicas are in sync than min.insync.replicas.", _TP
)
PARTITION_AT_MIN_ISR = gauge(
    "kafka_cluster_partition_atminisr", "1 if exactly min.insync.replicas replicas are in sync.", _TP
)
PARTITION_REPLICAS = gauge("kafka_cluster_partition_replicascount", "Replicas of the partition.", _TP)
LOG_SIZE = gauge("kafka_log_log_size", "Bytes of the partition's segments.", _TP)
LOG_START = gauge("kafka_log_log_logstartoffset", "The log's first offset.", _TP)
LOG_END = gauge("kafka_log_log_logendoffset", "The offset that the next record gets.", _TP)
LOG_SEGMENTS = gauge("kafka_log_log_numlogsegments", "Segments of the log.", _TP)
APPEND_KEYS = gauge(
    "moldau_append_keys", "Keys of a partition with moldau.append.condition; an estimate after deletions.", _TP
)
SERIES_LEFT_OUT = gauge(
    "moldau_metrics_left_out",
    "Partitions, offsets of groups, quotas and tenants that are not exported because of moldau.metrics.*.max.",
)

# -- groups

GROUPS = gauge("kafka_coordinator_group_groupmetadatamanager_numgroups", "Groups of this coordinator.")
GROUPS_EMPTY = gauge("kafka_coordinator_group_groupmetadatamanager_numgroupsempty", "Groups without a member.")
GROUPS_PREPARING = gauge(
    "kafka_coordinator_group_groupmetadatamanager_numgroupspreparingrebalance",
    "Groups waiting for their members to join.",
)
GROUPS_COMPLETING = gauge(
    "kafka_coordinator_group_groupmetadatamanager_numgroupscompletingrebalance",
    "Groups that wait for their leader's assignment.",
)
GROUPS_STABLE = gauge("kafka_coordinator_group_groupmetadatamanager_numgroupsstable", "Groups in the Stable state.")
CONSUMER_GROUPS = gauge(
    "kafka_server_group_coordinator_metrics_consumer_group_count", "KIP-848 groups, by their state.", ("state",)
)
GROUP_OFFSETS = gauge("kafka_coordinator_group_groupmetadatamanager_numoffsets", "Committed offsets of all groups.")
GROUP_MEMBERS = gauge("kafka_consumergroup_members", "Members of the group.", _G)
GROUP_OFFSET = gauge("kafka_consumergroup_current_offset", "The group's committed offset.", _GTP)
GROUP_LAG = gauge("kafka_consumergroup_lag", "Records between the committed offset and the high watermark.", _GTP)
GROUP_LAG_SECONDS = gauge(
    "moldau_consumergroup_lag_seconds", "The age of the first record that the group has not committed.", _GTP
)
GROUP_OFFSET_SUM = gauge("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets in a topic.", _GT)
GROUP_LAG_SUM = gauge("kafka_consumergroup_lag_sum", "Sum of the lag in a topic.", _GT)

# -- share groups

SHARE_GROUPS = gauge(
    "kafka_server_group_coordinator_metrics_share_group_count", "Share groups, by their state.", ("state",)
)
SHARE_MEMBERS = gauge("moldau_sharegroup_members", "Members of the share group.", ("group",))
SHARE_LAG = gauge("moldau_sharegroup_lag", "Unfinished records; may also count transaction markers.", _SHARE)
SHARE_SESSIONS = gauge("kafka_server_sharesessioncache_sharesessionscount", "Open share sessions.")
SHARE_SESSION_PARTITIONS = gauge("kafka_server_sharesessioncache_sharepartitionscount", "Partitions in share sessions.")
SHARE_ACKNOWLEDGEMENTS = counter(
    "kafka_server_sharegroupmetrics_recordacknowledgements_total",
    "Acknowledged records, by type: Accept, Release, Reject or Renew.",
    ("ackType",),
)
SHARE_IN_FLIGHT = gauge(
    "kafka_server_sharepartitionmetrics_inflightmessagecount",
    "The number of offsets between the group's first unfinished and last fetched record. When this reaches "
    "share.partition.max.record.locks, no new records are delivered, unless the group has a retry backoff.",
    _SHARE,
)
SHARE_LOCKED = gauge("moldau_sharegroup_locked_records", "Records that members hold now.", _SHARE)
SHARE_ACCEPTED = counter("moldau_sharegroup_accepted_records_total", "Records that members accepted.", _SHARE)
SHARE_REDELIVERED = counter(
    "moldau_sharegroup_redelivered_records_total", "Deliveries after a record's first one.", _SHARE
)
SHARE_EXPIRED_LOCKS = counter("moldau_sharegroup_expired_locks_total", "Records whose lock expired.", _SHARE)
SHARE_REJECTED = counter(
    "moldau_sharegroup_rejected_records_total",
    "Records that a member rejected, or that reached share.delivery.count.limit.",
    _SHARE,
)
SHARE_EXPIRED = counter(
    "kafka_server_sharepartitionmetrics_acquisitionlocktimeout_total", "Records whose lock expired, in all groups."
)
SHARE_EXHAUSTED = counter(
    "moldau_sharegroup_exhausted_records_total", "Records that reached share.delivery.count.limit."
)
SHARE_DROPPED = counter(
    "moldau_sharegroup_dropped_records_total", "Exhausted records of groups that have no dead-letter topic."
)
SHARE_DELETED = counter(
    "moldau_sharegroup_deleted_records_total",
    "Offsets that were deleted before a group had finished them; counted when the group next fetches.",
)
SHARE_DEAD_LETTERS = counter("moldau_sharegroup_dead_letters_total", "Dead letters written.")
SHARE_BLOCKED = gauge(
    "moldau_sharegroup_blocked_dead_letters", "Records whose dead letters cannot be written, in all groups."
)

# -- quotas

QUOTA_RATE = gauge(
    "kafka_server_quota_byte_rate", "Bytes per second of a client with a quota, over the quota windows.", _RUC
)
QUOTA_THROTTLE = gauge(
    "kafka_server_quota_throttle_time",
    "Throttle time of a client that exceeded its quota, in milliseconds: the average of the last minute.",
    _RUC,
)

# -- TLS

HANDSHAKES = counter("moldau_tls_handshakes_total", "TLS handshakes, by outcome.", ("outcome",))
HANDSHAKES_OPEN = gauge("moldau_tls_handshakes_open", "TLS handshakes in progress.")
CERTIFICATE_ENDS = gauge(
    "moldau_tls_certificate_end_seconds",
    "Expiry time of a listener's certificate, in seconds since 1970.",
    ("listener",),
)
# -- transactions

TRANSACTIONS = gauge("moldau_transactions", "Transactional ids of this coordinator, by state.", ("state",))
TRANSACTION_ENDS = gauge(
    "moldau_transaction_ends", "Committed or aborted transactions whose markers are not all written yet."
)
LATE_TRANSACTIONS = gauge(
    "kafka_server_replicamanager_partitionswithlatetransactionscount",
    "Partitions led by this broker with a transaction that has been open five minutes beyond "
    "transaction.max.timeout.ms.",
)

# -- the disk

FSYNC = Metric("moldau_fsync_seconds", "histogram", (), "Duration of the sync rounds that responses wait for.")
SYNC_ROUNDS = counter(
    "moldau_sync_rounds_total", "Sync rounds started; the label says whether responses wait for them.", ("durable",)
)
UNSYNCED = gauge("moldau_unsynced_bytes", "Bytes that are written and wait for a sync round.")
WRITES = counter("moldau_log_writes_total", "Writes to logs: one per partition and event loop iteration.")
WRITE_FAILURES = counter("moldau_log_write_failures_total", "Writes to logs that failed.")

DIRECTORY_SIZE = gauge("moldau_log_directory_size_bytes", "Size of the file system of a log directory.", ("directory",))
DIRECTORY_FREE = gauge(
    "moldau_log_directory_free_bytes",
    "Space available to the broker on the file system of a log directory.",
    ("directory",),
)

# -- compaction

DIRTIEST = gauge(
    "kafka_log_logcleanermanager_max_dirty_percent", "The highest dirty ratio of a compacted log, 0 to 100."
)
SINCE_LOOKED = gauge(
    "kafka_log_logcleanermanager_time_since_last_run_ms",
    "Milliseconds since the cleaner last looked for logs to compact.",
)
UNCLEANABLE = gauge(
    "kafka_log_logcleanermanager_uncleanable_partitions_count",
    "Logs that the cleaner currently skips because compacting them failed.",
)
CLEAN_TIME = gauge("kafka_log_logcleaner_max_clean_time_secs", "How long the last round of compaction took.")
RECOPY = gauge("kafka_log_logcleaner_cleaner_recopy_percent", "How much of the last round's input was kept, 0 to 100.")
BUFFER_USED = gauge(
    "kafka_log_logcleaner_max_buffer_utilization_percent", "How full the offset map was in the last round, 0 to 100."
)
CLEAN_ROUNDS = counter("moldau_compaction_rounds_total", "Rounds of compaction that were finished.")
CLEAN_FAILURES = counter("moldau_compaction_failures_total", "Rounds of compaction that failed.")

# -- tiered storage

REMOTE_BYTES = gauge(
    "kafka_server_brokertopicmetrics_remotelogsizebytes",
    "Bytes in remote storage of the partitions led by this broker, including segments that are also local. "
    "Absent while a manifest is not loaded.",
    _T,
)
REMOTE_LAG_BYTES = gauge(
    "kafka_server_brokertopicmetrics_remotecopylagbytes", "Bytes of closed segments that wait for their upload.", _T
)
REMOTE_LAG_SEGMENTS = gauge(
    "kafka_server_brokertopicmetrics_remotecopylagsegments", "Closed segments that wait for their upload.", _T
)
REMOTE_UPLOADED = counter("kafka_server_brokertopicmetrics_remotecopybytes_total", "Bytes of records uploaded.")
REMOTE_DOWNLOADED = counter("kafka_server_brokertopicmetrics_remotefetchbytes_total", "Bytes of records downloaded.")
REMOTE_FAILURES = counter(
    "moldau_remote_failures_total", "Failed attempts to read a manifest, or to upload or delete segments."
)
REMOTE_CACHE_BYTES = gauge("moldau_remote_cache_bytes", "Disk space of downloaded objects and running downloads.")
REMOTE_CACHE_LIMIT = gauge("moldau_remote_cache_limit_bytes", "The value of moldau.remote.cache.bytes.")
REMOTE_BLOCKED = gauge(
    "moldau_remote_blocked_partitions", "Tiered partitions for which this broker cannot upload or delete segments."
)
REMOTE_UNREADABLE = gauge(
    "moldau_remote_unreadable_partitions", "Tiered partitions with remote records that this broker could not read."
)
REMOTE_PURGE_BLOCKED = gauge(
    "moldau_remote_purge_blocked", "1 while the active controller cannot delete the objects of a deleted topic."
)

# -- tenants

_N = ("tenant",)
_NL = ("tenant", "limit")  # a limit is named by its setting, such as max.partitions
TENANT_SUSPENDED = gauge("moldau_tenant_suspended", "1 while the tenant is suspended.", _N)
TENANT_USAGE = gauge("moldau_tenant_usage", "What the tenant uses in the whole cluster, in the limit's unit.", _NL)
TENANT_LIMIT = gauge("moldau_tenant_limit", "The value of each limit that is set.", _NL)
TENANT_BYTES_IN = counter("moldau_tenant_bytes_in_total", "Bytes that the tenant produced to this broker.", _N)
TENANT_BYTES_OUT = counter("moldau_tenant_bytes_out_total", "Bytes that the tenant fetched from this broker.", _N)
TENANT_REQUEST_TIME = counter(
    "moldau_tenant_request_seconds_total", "Time that this broker spent on the tenant's requests.", _N
)
TENANT_REJECTIONS = counter("moldau_tenant_rejections_total", "Rejections by this node because of a limit.", _NL)
TENANT_THROTTLE = counter(
    "moldau_tenant_throttle_seconds_total", "Throttle time that this broker imposed because of a limit.", _NL
)

# -- the balancer

BALANCER_STATE = gauge(
    "moldau_balancer_state",
    "1 for the balancer's state: off, planning, paused, moving or idle. Only the active controller exports the "
    "balancer's metrics.",
    ("state",),
)
BALANCER_RUNNING = gauge("moldau_balancer_running_moves", "Partitions that the balancer is moving.")
BALANCER_PLANNED = gauge("moldau_balancer_planned_moves", "Moves waiting to start; 0 while the balancer is off.")
BALANCER_STALLED = gauge("moldau_balancer_stalled_moves", "Running moves that have made no progress for five minutes.")
BALANCER_BYTES_LEFT = gauge("moldau_balancer_remaining_bytes", "Bytes that the running and planned moves have to copy.")
BALANCER_ENDED = counter("moldau_balancer_moves_total", "Moves that have ended: done or cancelled.", ("outcome",))
BALANCER_PROBLEMS = gauge("moldau_balancer_problems", "Problems that need an operator; 0 while the balancer is off.")
BALANCER_MAINTENANCE = gauge("moldau_balancer_maintenance_nodes", "Nodes that are marked for maintenance.")

# -- mirrors

_M = ("mirror",)
MIRROR_PROBLEMS = gauge(
    "moldau_mirror_problems",
    "Reasons why a mirror cannot copy, apart from stopped partitions and conflicts. The label is empty unless "
    "moldau.metrics.principal may describe the cluster.",
    _M,
)
MIRROR_STOPPED = gauge("moldau_mirror_stopped_partitions", "Partitions led here that need a repair.", _M)
MIRROR_CONFLICTS = gauge("moldau_mirror_conflicts", "Local topics that prevent a copy.", _M)
MIRROR_LAG = gauge("moldau_mirror_lag", "Records that partitions led here lack, as of the last contact.", _M)
MIRROR_LAG_SECONDS = gauge("moldau_mirror_lag_seconds", "Time since all partitions led here were complete.", _M)
MIRROR_TOPIC_LAG = gauge("moldau_mirror_topic_lag", "A mirrored topic's lag in records.", (*_M, *_T))
MIRROR_TOPIC_LAG_SECONDS = gauge("moldau_mirror_topic_lag_seconds", "A mirrored topic's lag in seconds.", (*_M, *_T))

# -- the process

BUILD = gauge(
    "moldau_build_info",
    "Always 1; the labels give the versions and the event loop.",
    ("version", "kafka", "python", "loop"),
)
CPU = counter("process_cpu_seconds_total", "CPU time of all threads, user and system.")
START_TIME = gauge("process_start_time_seconds", "Start time of the broker, in seconds since 1970.")
RESIDENT = gauge("process_resident_memory_bytes", "Resident memory.")
VIRTUAL = gauge("process_virtual_memory_bytes", "Virtual memory.")
OPEN_FILES = gauge("process_open_fds", "File descriptors that are open.")
FILES_MAX = gauge("process_max_fds", "File descriptors that may be open.")
DISK_READ = gauge(
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "Bytes this process has read from disk, excluding page cache hits.",
)
DISK_WRITTEN = gauge("kafka_server_kafkaserver_linux_disk_write_bytes", "Bytes this process has written to disk.")
GC_RUNS = counter("python_gc_collections_total", "Runs of the garbage collector, by generation.", ("generation",))
GC_FOUND = counter(
    "python_gc_objects_collected_total", "Objects the garbage collector freed, by generation.", ("generation",)
)

GC_PAUSES = Metric(
    "moldau_gc_pause_seconds",
    "histogram",
    (),
    "Duration of garbage collector pauses.",
)

ALL: tuple[Metric, ...] = tuple(value for value in list(globals().values()) if isinstance(value, Metric))
