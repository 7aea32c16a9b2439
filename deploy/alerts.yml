# Alert rules for the metrics in docs/reference/metrics.md.
# `critical`: clients fail, or will soon, or a mirror has stopped copying.
# `warning`: there is time until the next working day.
groups:
  - name: moldau-brokers
    rules:
      - alert: MoldauDown
        # Long enough for a restart.
        expr: up{job=~"moldau.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          action: "Look at the service's status and log on that machine: `moldau doctor`, `systemctl status moldau`."
      - alert: MoldauNothingScraped
        # Without scraping no other alert fires, for example after a pod was deleted or with an empty target list.
        expr: absent(up{job="moldau"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus knows of no broker: nothing is watched"
          action: "Look at its targets (/targets), and whether the brokers run."
      - alert: MoldauBrokerAway
        # Also notices a broker that nobody scrapes any more.
        expr: max by (job) (kafka_controller_kafkacontroller_fencedbrokercount) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} brokers of {{ $labels.job }} are registered, but not in the cluster"
          action: "`moldau cluster health` shows what is missing. `moldau cluster unregister ID` removes a broker that will not return."
      - alert: MoldauNoActiveController
        expr: max by (job) (kafka_server_raftmetrics_current_leader) < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no controller of {{ $labels.job }} is active: topics, leaders and in-sync replicas cannot change"
          action: "A majority of the controllers must run and reach each other: `moldau cluster quorum`."
      - alert: MoldauOfflinePartitions
        expr: kafka_controller_kafkacontroller_offlinepartitionscount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
          action: "Bring back the brokers that have their replicas."
      - alert: MoldauUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} reject records with acks=all"
          action: "Fewer replicas are in sync than min.insync.replicas: bring back the missing brokers."
      - alert: MoldauUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} are not fully replicated"
          action: "A broker is down, or cannot keep up: `moldau cluster health`."
      - alert: MoldauTransactionHangs
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount > 0
        labels: {severity: critical}
        annotations:
          summary: "a transaction does not end in {{ $value }} partitions of {{ $labels.instance }}, so read_committed consumers wait"
          action: "Find it with `moldau txn list --hanging`, and end it with `moldau txn abort`."
      - alert: MoldauLoopBusy
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent < 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the event loop of {{ $labels.instance }} has no time left"
          action: "Move partitions to other brokers, or limit the busiest clients (quotas)."
      - alert: MoldauConnectionsRefused
        expr: increase(moldau_connections_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects connections"
          action: "A limit is reached: max.connections, or max.connections.per.ip."
      - alert: MoldauFewDescriptorsLeft
        expr: process_open_fds{job=~"moldau.*"} / process_max_fds{job=~"moldau.*"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is about to run out of file descriptors"
          action: "Allow more: LimitNOFILE=, ulimits."

  - name: moldau-disks
    rules:
      - alert: MoldauLogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "a log directory of {{ $labels.instance }} failed"
          action: "The broker's log names it and the reason. See \"Disks\" in docs/operate/failures.md."
      - alert: MoldauWriteFailures
        expr: increase(moldau_log_write_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not write to its disk"
          action: "Free space, or replace the disk: the broker's log says which."
      - alert: MoldauDiskWillBeFull
        # Full within a day at the rate of the last six hours. Only if over half full: retention causes a sawtooth.
        expr: >-
          predict_linear(moldau_log_directory_free_bytes[6h], 86400) < 0
          and moldau_log_directory_free_bytes / moldau_log_directory_size_bytes < 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.directory }} of {{ $labels.instance }} will be full within a day"
          action: "Shorten retention.ms or retention.bytes of the largest topics, or add disks."
      - alert: MoldauDiskFillsUp
        expr: moldau_log_directory_free_bytes / moldau_log_directory_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "less than a tenth of {{ $labels.directory }} of {{ $labels.instance }} is free"
          action: "Delete topics or records: a full disk rejects records."
      - alert: MoldauSlowDisk
        expr: rate(moldau_fsync_seconds_sum[5m]) / rate(moldau_fsync_seconds_count[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a sync of {{ $labels.instance }} takes more than 100 ms: {{ $value | humanizeDuration }}"
          action: "Something else uses the disk, or it is failing."
      - alert: MoldauUncleanElection
        # Not increase(): after a power cut the counter may be above zero at its first scrape.
        expr: >-
          kafka_controller_controllerstats_uncleanleaderelections_total > 0
          unless kafka_controller_controllerstats_uncleanleaderelections_total
          == kafka_controller_controllerstats_uncleanleaderelections_total offset 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} elected a leader that may lack acknowledged records"
          action: "The controller's log names the partitions. Copy an absent replica's directory before you start it."
      - alert: MoldauCompactionFails
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} logs of {{ $labels.instance }} cannot be compacted"
          action: "The broker's log names them and the reason."

  - name: moldau-balancer
    # Only the active controller exports these. `max_over_time` bridges an election, and the wait for a new plan.
    rules:
      - alert: MoldauBalancerPaused
        expr: max by (job) (max_over_time(moldau_balancer_state{state="paused"}[5m])) > 0
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "the balancer of {{ $labels.job }} is paused, and replaces no lost replica"
          action: "`moldau cluster balancer` says why. `moldau cluster maintenance ID --end` removes a forgotten mark."
      - alert: MoldauBalancerProblems
        expr: max by (job) (max_over_time(moldau_balancer_problems[5m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the balancer of {{ $labels.job }} has {{ $value }} problems that it cannot solve"
          action: "`moldau cluster balancer` lists them. The cluster may need another broker, or larger disks."
      - alert: MoldauBalancerMovesStalled
        expr: max by (job) (max_over_time(moldau_balancer_stalled_moves[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} moves of the balancer of {{ $labels.job }} make no progress"
          action: "`moldau cluster balancer` names them. Check their brokers, or raise moldau.balancer.throttle.bytes.per.second."

  - name: moldau-tiered-storage
    rules:
      - alert: MoldauRemoteStorageBlocked
        expr: moldau_remote_blocked_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uploads and deletes nothing for {{ $value }} tiered partitions, so its disk fills"
          action: "`moldau cluster health` shows the reason and the next step."
      - alert: MoldauRemoteUploadsLag
        # A busy broker always has a segment waiting, so the backlog must also grow.
        expr: >-
          min_over_time(kafka_server_brokertopicmetrics_remotecopylagsegments{topic=""}[15m])
          > max_over_time(kafka_server_brokertopicmetrics_remotecopylagsegments{topic=""}[15m] offset 30m)
          unless on (job, instance) moldau_remote_blocked_partitions > 0
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} segments of {{ $labels.instance }} wait for their upload, and their number has grown for an hour"
          action: "Check remote.log.manager.copy.max.bytes.per.second, and look for an open transaction: `moldau txn list`."
      - alert: MoldauRemoteRecordsUnreadable
        expr: moldau_remote_unreadable_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read remote records of {{ $value }} partitions"
          action: "`moldau cluster health` shows the reason. `moldau remote verify` checks every object."
      - alert: MoldauRemotePurgeBlocked
        # `max_over_time` bridges an election.
        expr: max by (job) (max_over_time(moldau_remote_purge_blocked[5m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot delete the objects of a deleted topic"
          action: "`moldau cluster health` and the active controller's log show the reason."

  - name: moldau-mirrors
    rules:
      - alert: MoldauMirrorCannotCopy
        # This needs no lag, so it also fires for idle topics and before the first contact.
        expr: max by (job, mirror) (moldau_mirror_problems) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} cannot reach its source, or cannot copy a part of it"
          action: "`moldau cluster health` shows the reason and the next step."
      - alert: MoldauMirrorNeedsRepair
        expr: max by (job, mirror) (moldau_mirror_stopped_partitions + moldau_mirror_conflicts) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} has a stopped partition or a conflicting topic"
          action: "`moldau cluster health` names the topics. `moldau mirror repair` deletes them here and copies them again."
      - alert: MoldauMirrorBehind
        expr: >-
          max by (job, mirror) (moldau_mirror_lag_seconds) > 300
          unless on (job, mirror) min_over_time(moldau_mirror_problems[2m]) + moldau_mirror_stopped_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind its source"
          action: "That is normal during the first copy. Otherwise check the network and the mirror's max.bytes.per.second."

  - name: moldau-certificates
    rules:
      - alert: MoldauCertificateEndsSoon
        expr: moldau_tls_certificate_end_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.listener }} on {{ $labels.instance }} expires within two weeks"
          action: "Write the new one beside the old file and rename it: the broker loads it (`moldau cert rotate`)."
      - alert: MoldauCertificateEnds
        expr: moldau_tls_certificate_end_seconds - time() < 2 * 86400
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.listener }} on {{ $labels.instance }} expires within two days"
          action: "Without a new one all clients of this listener will fail."

  - name: moldau-groups
    rules:
      # A group's coordinator exports its lag. Without `instance` a group keeps its history when it moves. Groups of
      # Kafka's console consumer are abandoned after use, so they are ignored.
      - record: moldau:consumergroup_lag:sum
        expr: >-
          max by (job, consumergroup, topic) (kafka_consumergroup_lag_sum{consumergroup!~"console-consumer-.*"})
          or sum by (job, consumergroup, topic) (label_replace(
          max by (job, group, topic, partition) (moldau_sharegroup_lag{group!="console-share-consumer"}),
          "consumergroup", "$1", "group", "(.*)"))
      - alert: MoldauConsumerLagGrows
        # Sustained growth: the minimum lag over five minutes exceeds the maximum 15 minutes earlier, twice in a row.
        # Bursts, periodic jobs and a large but steady lag do not trigger it. A mirror that catches up is ignored too.
        expr: >-
          min_over_time(moldau:consumergroup_lag:sum[5m])
          > max_over_time(moldau:consumergroup_lag:sum[5m] offset 15m)
          and min_over_time(moldau:consumergroup_lag:sum[5m] offset 15m)
          > max_over_time(moldau:consumergroup_lag:sum[5m] offset 30m)
          unless on (job, topic) max_over_time(moldau_mirror_topic_lag_seconds[20m]) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} falls behind on {{ $labels.topic }}: {{ $value }} records, and growing for half an hour"
          action: "Its members are missing, fail or are too few: `moldau group describe {{ $labels.consumergroup }}`."
      - alert: MoldauDeadLettersBlocked
        expr: moldau_sharegroup_blocked_dead_letters > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write the dead letters of {{ $value }} records, so their share group will stall"
          action: "The broker's log names the group and the reason."
      - alert: MoldauShareGroupDropsRecords
        expr: increase(moldau_sharegroup_dropped_records_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a share group on {{ $labels.instance }} skips records that ran out of deliveries"
          action: "The broker's log names the group. Set its errors.deadletterqueue.topic.name to keep such records."
      - alert: MoldauShareGroupLosesRecords
        expr: increase(moldau_sharegroup_deleted_records_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "records on {{ $labels.instance }} were deleted before a share group had finished them"
          action: "The broker's log names the group and the topic. Increase the topic's retention, or add members."

  - name: moldau-tenants
    rules:
      - alert: MoldauTenantNearLimit
        expr: >-
          max by (job, tenant, limit) (moldau_tenant_usage) / max by (job, tenant, limit) (moldau_tenant_limit > 0) >= 0.8
          unless on (job, tenant, limit) increase(moldau_tenant_rejections_total[10m]) > 0
          unless on (job, tenant, limit) rate(moldau_tenant_throttle_seconds_total[10m]) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "tenant {{ $labels.tenant }} uses at least 80% of {{ $labels.limit }}: {{ $value | humanizePercentage }}"
          action: "`moldau tenant describe {{ $labels.tenant }}` shows its usage. Tell the team, or raise the limit."
      - alert: MoldauTenantAtLimit
        expr: >-
          sum by (job, tenant, limit) (increase(moldau_tenant_rejections_total[10m])) > 0
          or max by (job, tenant, limit) (rate(moldau_tenant_throttle_seconds_total[10m])) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "requests of tenant {{ $labels.tenant }} are rejected or throttled by {{ $labels.limit }}"
          action: "`moldau tenant describe {{ $labels.tenant }}` shows its usage. The team must use less, or you raise the limit."

  - name: moldau-parts
    # `moldau up` and `moldau monitor` export these. The cause is looked up, so that a new error is not a new alert.
    rules:
      - alert: MoldauPartBlocked
        expr: moldau_part_health_since_seconds and ignoring (state) moldau_part_health{state="blocked"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.part }} is blocked since {{ $value | humanizeTimestamp }}"
          action: "Input waits, and it makes no progress. `moldau status` and the console show its last error."
          description: &cause >-
            {{ range printf "moldau_part_problem{instance=%q,kind=%q,part=%q}" $labels.instance $labels.kind $labels.part
            | query }}{{ .Labels.text }}{{ end }}
      - alert: MoldauPartDegraded
        expr: moldau_part_health_since_seconds and ignoring (state) moldau_part_health{state="degraded"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.part }} is degraded since {{ $value | humanizeTimestamp }}"
          action: "It rejects or repeats records. Look at its last error, and at its dead letters or parked events."
          description: *cause

  - name: moldau-workers
    rules:
      - alert: MoldauConnectorFails
        expr: increase(moldau_connect_restarts[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "task {{ $labels.task }} of {{ $labels.connector }} fails again and again"
          action: "`curl localhost:8083/connectors/{{ $labels.connector }}/status` on {{ $labels.instance }} says why."
      - alert: MoldauReplicationSlotLags
        expr: moldau_connect_task_gauge{gauge="slot_lag_bytes"} > 1e9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL keeps more than 1 GB of its log for {{ $labels.connector }}: {{ $value | humanize }} bytes"
          action: "Its disk fills until the connector catches up. Resume or fix the connector, or drop its slot: see docs/connect/capture.md."
      - alert: MoldauStreamsDropsRecords
        expr: increase(moldau_streams_dropped_records{reason!~"unmatched|duplicate|retracted"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.program }} drops records: {{ $labels.reason }}"
          action: "Records came too late, or could not be read: see docs/develop/no-output.md."
